"""Checks one member against the invariants under "Disk threads" in docs/internals/raft.md."""

from collections.abc import Callable

from sos.raft import messages as m
from sos.raft.log.journal import FileJournal
from sos.raft.node import RaftNode

Fail = Callable[[str, str], None]  # Takes a promise, and how it was broken.


def check_indexes(raft: RaftNode, journal: FileJournal, durable_index: int, fail: Fail) -> None:
    """``durable_index`` is what the catalog would keep after a power cut."""
    if journal.first_index > durable_index:
        fail("P1", f"{raft.self_id} compacted to {journal.first_index}, past {durable_index}")
    indexes = {
        "applied": raft.applied_index,
        "visible": raft.last_applied[0],
        "committed": raft.commit_index,
        "synced": journal.synced_index,
        "last": journal.last_index,
    }
    if list(indexes.values()) != sorted(indexes.values()):
        fail("P12", f"the indexes of {raft.self_id} are out of order: {indexes}")


def check_sent(node: str, message: m.Message, journal: FileJournal, fail: Fail) -> None:
    """A message must depend only on what is durable."""
    synced = journal.synced_index
    match message:
        case m.AppendReply(success=True) if message.next_index - 1 > synced:
            fail("P12", f"{node} acknowledges {message.next_index - 1}, and synced {synced}")
        case m.RequestVote() if message.last_index > synced:
            fail("P12", f"{node} campaigns with {message.last_index}, and synced {synced}")
        case m.AppendReply() | m.RequestVote() | m.Vote():
            if message.term != journal.getCurrentTerm():
                fail("P9", f"{node} sends {message} in term {journal.getCurrentTerm()}")
