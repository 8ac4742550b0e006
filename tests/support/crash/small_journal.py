"""A journal with small segments on a simulated disk, so that a few entries fill a segment."""

from sos.base.errors import JournalDamaged
from sos.raft.log.journal import FileJournal, open_journal
from tests.support.faults.simdisk import SimDisk

INCARNATION = "00112233445566ff"
DIRECTORY = "/journal"


def open_small(disk: SimDisk, segment_bytes: int = 1536) -> FileJournal:
    return open_journal(
        disk,
        DIRECTORY,
        incarnation=INCARNATION,
        segment_bytes=segment_bytes,
        kept_bytes_min=0,
        cache_bytes=500,
    )


def recover(disk: SimDisk) -> FileJournal:
    """Open the journal after a crash, which must never be reported as damage."""
    try:
        return open_small(disk)
    except JournalDamaged as refusal:
        raise AssertionError("a power loss was reported as damage") from refusal
