"""A voter keeps its promises in every state that a power loss can leave on its disk.

The real Raft engine receives scripted messages. After each change of its disk, it is restarted on
every crash state and asked for its vote.
"""

from collections.abc import Callable, Iterator
from typing import Final

import pytest

from sos.raft import messages as m
from sos.raft.snapshot import SnapshotPoint
from tests.support.faults.simdisk import SimDisk
from tests.support.raft_sim.cluster import JOURNAL, Bed, Host

_TERM: Final = 1
_FIRST: Final = 2  # The index after the formation record.
_LAST: Final = 6


class Voter(Host):
    """A node without a network, started on ``disk``.

    ``sent`` collects its outgoing messages, and ``disks`` a copy of the disk after each change.
    """

    def __init__(self, bed: Bed, disk: SimDisk | None = None) -> None:
        name, self.leader, self.rival = bed.names
        super().__init__(bed, name)
        self.disk = disk or self.disk
        self.sent: list[m.Message] = []
        self.disks: list[SimDisk] = []
        self.start()
        self.run(lambda raft: raft.on_connected(self.leader))
        self.run(lambda raft: raft.on_connected(self.rival))

    def send(self, peer: str, frame: bytes, /) -> bool:
        self.sent.append(m.decode(frame))
        return True

    def _step(self) -> None:
        self.disks.append(self.disk.clone())

    def receive(self, peer: str, message: m.Message) -> None:
        self.run(lambda raft: raft.on_frame(peer, m.encode(message)))
        self.run(lambda raft: raft.tick())

    def append(self, first: int, last: int) -> None:
        """Deliver entries from the leader without marking any of them as committed."""
        commands = [self.machine.encode(index, 300) for index in range(first, last + 1)]
        before = _TERM if first > _FIRST else 0
        terms = [_TERM] * len(commands)
        self.receive(self.leader, m.Append(_TERM, 1, first - 1, before, terms, commands))

    def grants(self, peer: str, request: m.RequestVote) -> bool:
        self.sent.clear()
        self.receive(peer, request)
        return m.Vote(request.term) in self.sent

    def after_power_cuts(self) -> Iterator[Voter]:
        """Yield a restarted voter for each crash state of ``disks`` and of the current disk."""
        for disk in (*self.disks, self.disk):
            for state in disk.power_loss_states():
                yield Voter(self.bed, state)


def _late_snapshot(voter: Voter) -> None:
    assert voter.journal is not None
    one, two = voter.journal.read_entries(_FIRST, 2, 1 << 20)
    point = SnapshotPoint(index=_FIRST + 1, term=_TERM, entries=(one, two))
    voter.run(lambda raft: raft.install(point, voter.bed.members, lambda: None))


_LATER: Final[dict[str, Callable[[Voter], None]]] = {
    "more": lambda voter: voter.append(_LAST + 1, _LAST + 3),
    "late-append": lambda voter: voter.append(_FIRST, _FIRST + 1),
    "late-copy": _late_snapshot,
}


@pytest.mark.parametrize("later", _LATER)
def test_voter_rejects_a_candidate_without_acknowledged_entries(later: str) -> None:
    """P1, P10: the leader may have committed on this acknowledgement (Raft dissertation 3.6.1)."""
    voter = Voter(Bed(1))
    voter.append(_FIRST, _LAST)
    assert m.AppendReply(_TERM, _LAST + 1, reset=False, success=True) in voter.sent
    voter.disks.clear()

    _LATER[later](voter)

    for again in voter.after_power_cuts():
        voter.bed.check()
        assert not again.grants(voter.rival, m.RequestVote(_TERM + 1, _LAST - 1, _TERM))
        assert again.grants(voter.rival, m.RequestVote(_TERM + 2, _LAST + 3, _TERM))


def test_vote_is_granted_once_per_term() -> None:
    """P9: a sent vote survives any power loss, even one while the next vote is being written."""
    voter, request = Voter(Bed(1)), m.RequestVote(_TERM, 1, 0)
    assert voter.grants(voter.leader, request)
    voter.disks.clear()

    assert voter.grants(voter.leader, m.RequestVote(_TERM + 1, 1, 0))

    for again in voter.after_power_cuts():
        voter.bed.check()
        assert not again.grants(voter.rival, request)


def test_torn_vote_file_does_not_allow_a_second_vote() -> None:
    """P9: the node refuses to start if the vote file was renamed but is incomplete."""
    voter, request = Voter(Bed(1)), m.RequestVote(_TERM, 1, 0)
    assert voter.grants(voter.leader, request)
    path = f"{JOURNAL}/vote"

    for size_bytes in range(voter.disk.size(path)):
        state = voter.disk.clone()
        state.open(path, writable=True).truncate(size_bytes)
        state.crash()

        assert not Voter(voter.bed, state).grants(voter.rival, request)
        assert "vote file" in str(voter.bed.checker.violations.pop())
