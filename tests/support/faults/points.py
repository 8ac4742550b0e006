"""Maps test files to the failpoints that they must trigger, and verifies that they did.

A file in ``REACHED_BY`` arms its failpoints through ``armed``; ``Cluster`` does so automatically.
Each failpoint that fires is recorded. The test file fails at its end if one never fired, because a
crash test without its crash tests nothing. ``tests/unit/base/test_failpoints.py`` fails if a
failpoint is missing from the table.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

# A failpoint that involves more than one of a node's files is tested on real nodes.
REACHED_BY: Final = {
    "integration/releases/test_released_clusters.py": {"migration.step"},
    "integration/minio/test_distributed.py": {"key_delivery.generated"},
    "integration/disks/test_growth.py": {"grow.checked", "grow.recorded", "grow.replicas_set"},
    "crash/test_erasure_failpoints.py": {
        "erasure.after_commit",
        "erasure.arrival.synced",
        "erasure.before_commit",
        "erasure.fragment.partial",
    },
    "crash/test_put_failpoints.py": {
        "ack.before_send",
        "apply.after_commit",
        "apply.before_txn",
        "apply.in_txn",
        "journal.append.after_sync",
        "journal.append.before_sync",
        "journal.segment.switch",
        "put.blob.dirsynced",
        "put.blob.renamed",
        "put.replicate.one_ack",
        "put.replicate.quorum",
        "put.replicate.sent",
        "put.spool.created",
        "put.spool.synced",
        "put.spool.written",
        "raft.propose.after",
        "raft.propose.before",
    },
    "crash/test_command_failpoints.py": {
        "apply.in_command",
    },
    "integration/node/test_gateway_faults.py": {
        "read.in_view",
    },
    "crash/test_cluster_failpoints.py": {
        "compact.after_unlink",
        "compact.before_unlink",
        "install.journal_half",
        "join.after_formed",
        "join.before_formed",
        "resync.before_report",
        "resync.bundle.renamed",
        "resync.bundle.synced",
    },
    "crash/test_transfer_failpoints.py": {
        "backup.config.written",
        "backup.hold.begun",
        "backup.index.written",
        "backup.manifest.before_write",
        "backup.manifest.written",
        "backup.pack.before_write",
        "backup.pack.written",
        "backup.rows.written",
        "backup.snapshot.taken",
        "import.before_resume",
        "import.bucket_created",
        "import.stored",
        "prune.manifest.deleted",
        "prune.pack.condemned",
        "prune.pack.copied",
        "prune.pack.deleted",
        "prune.planned",
        "prune.rows.deleted",
        "restore.after_marker",
        "restore.before_complete",
        "restore.before_identity",
        "restore.blob.partial",
        "restore.bucket.before_settings",
        "restore.bucket.created",
        "restore.bucket.stored",
        "restore.rows.written",
    },
    "integration/minio/test_cleanup.py": {
        "cleanup.deleted",
    },
    "integration/minio/test_conversion.py": {
        "convert.before_finish",
    },
    "integration/transfer/test_restore_drives.py": {
        "restore.drive.released",
    },
    "integration/transfer/test_restore_missing.py": {
        "restore.missing.sent",
    },
    "crash/test_compaction_kill.py": {
        "catalog.compact.copied",
    },
    "crash/test_member_kill.py": {
        "member.entry.after",
        "member.entry.before",
    },
    "integration/replication/test_scrub.py": {
        "scrub.found",
        "scrub.put_away",
    },
    "integration/replication/test_catch_up.py": {
        "install.after_swap",
        "install.before_swap",
        "resync.blob.partial",
        "resync.catalog.half",
        "snapshot.after_rename",
        "snapshot.before_rename",
    },
    "crash/test_rebuild_kill.py": {
        "wipe.after_identity",
        "wipe.after_part",
        "wipe.before_identity",
        "wipe.before_note_removed",
    },
    "crash/test_journal_kill.py": {
        "vote.after_save",
        "vote.before_save",
    },
    "crash/test_blob_write.py": {
        "gc.before_unlink",
    },
    "unit/service/test_objects.py": {
        "delete.after_commit",
    },
}

_TESTS: Final = Path(__file__).parents[2]
_records: list[Path] = []  # The record of the running test file.


def armed(specification: str) -> str:
    """Return the SOS_FAILPOINTS value that arms ``specification`` and records what fires."""
    return ";".join([specification, *(f"told={record}" for record in _records)])


@contextmanager
def recorded(record: Path) -> Iterator[None]:
    """Within the block, failpoints armed through ``armed`` are recorded in ``record``."""
    _records.append(record)
    try:
        yield
    finally:
        _records.remove(record)


def expected_of(file: Path) -> set[str]:
    """Return the failpoints that a test file must trigger."""
    inside = file.is_relative_to(_TESTS)
    return REACHED_BY.get(str(file.relative_to(_TESTS)), set()) if inside else set()


def missing_of(file: Path, record: Path) -> set[str]:
    """Return the failpoints that a test file must trigger but that never fired."""
    acted = set(record.read_text().split()) if record.exists() else set()
    return expected_of(file) - acted
