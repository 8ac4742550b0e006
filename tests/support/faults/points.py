"""Which test file reaches which failpoint, and the proof that it did.

A file of ``REACHED_BY`` arms its points through ``armed`` (a ``Cluster`` does it by itself). Whatever then acts says so in
a record, and the file fails at its end when one of its points never did: a crash test whose crash did not happen tests
nothing. ``tests/unit/base/test_failpoints.py`` fails for a failpoint that stands in no row.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

# On real nodes wherever more than one file of a node is concerned.
REACHED_BY: Final = {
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
    "integration/test_gateway_faults.py": {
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
    "crash/test_compaction_kill.py": {
        "catalog.compact.copied",
    },
    "crash/test_member_kill.py": {
        "member.entry.after",
        "member.entry.before",
    },
    "integration/test_scrub.py": {
        "scrub.found",
        "scrub.put_away",
    },
    "integration/test_catch_up.py": {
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
_records: list[Path] = []  # of the test file that runs


def armed(specification: str) -> str:
    """The value of SOS_FAILPOINTS for ``specification``: what acts is recorded for the file that runs."""
    return ";".join([specification, *(f"told={record}" for record in _records)])


@contextmanager
def recorded(record: Path) -> Iterator[None]:
    """``armed`` tells ``record`` meanwhile."""
    _records.append(record)
    try:
        yield
    finally:
        _records.remove(record)


def expected_of(file: Path) -> set[str]:
    """The points that a test file has to reach."""
    inside = file.is_relative_to(_TESTS)
    return REACHED_BY.get(str(file.relative_to(_TESTS)), set()) if inside else set()


def missing_of(file: Path, record: Path) -> set[str]:
    """Those that never acted."""
    acted = set(record.read_text().split()) if record.exists() else set()
    return expected_of(file) - acted
