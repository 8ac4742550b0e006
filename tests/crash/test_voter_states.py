"""What a voter has promised to others holds in every state that a power cut leaves of its disk.

The real engine hears scripted peers; after each change of its disk it is started on every crash state, and asked for its vote.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

import pytest

from sos.raft import messages as m
from sos.raft.snapshot import SnapshotPoint
from tests.support.faults.simdisk import SimDisk
from tests.support.raft_sim.cluster import JOURNAL, Bed, Host

_TERM: Final = 1
_FIRST: Final = 2  # the index after the formation record
_LAST: Final = 6


class Voter(Host):
    """A node without a network, started on ``disk``. ``said``: what it sent; ``disks``: a copy after each change."""

    def __init__(self, bed: Bed, disk: SimDisk | None = None) -> None:
        name, self.leader, self.rival = bed.names
        super().__init__(bed, name)
        self.disk = disk or self.disk
        self.said: list[m.Message] = []
        self.disks: list[SimDisk] = []
        self.start()
        self.run(lambda raft: raft.on_connected(self.leader))
        self.run(lambda raft: raft.on_connected(self.rival))

    def send(self, peer: str, frame: bytes, /) -> bool:
        self.said.append(m.decode(frame))
        return True

    def _step(self) -> None:
        self.disks.append(self.disk.clone())

    def hear(self, peer: str, message: m.Message) -> None:
        self.run(lambda raft: raft.on_frame(peer, m.encode(message)))
        self.run(lambda raft: raft.tick())

    def append(self, first: int, last: int) -> None:
        """Entries of the leader, which does not say that any of them is committed."""
        commands = [self.machine.encode(index, 300) for index in range(first, last + 1)]
        before = _TERM if first > _FIRST else 0
        terms = [_TERM] * len(commands)
        self.hear(self.leader, m.Append(_TERM, 1, first - 1, before, terms, commands))

    def grants(self, peer: str, request: m.RequestVote) -> bool:
        self.said.clear()
        self.hear(peer, request)
        return m.Vote(request.term) in self.said

    def after_power_cuts(self) -> Iterator[Voter]:
        """Its next life, for each state of ``disks`` and of the present one."""
        for disk in (*self.disks, self.disk):
            for state in disk.power_loss_states():
                yield Voter(self.bed, state)


def _late_copy(voter: Voter) -> None:
    assert voter.journal is not None
    one, two = voter.journal.read_entries(_FIRST, 2, 1 << 20)
    point = SnapshotPoint(index=_FIRST + 1, term=_TERM, entries=(one, two))
    voter.run(lambda raft: raft.install(point, voter.bed.members, lambda: None))


_LATER: Final[dict[str, Callable[[Voter], None]]] = {
    "more": lambda voter: voter.append(_LAST + 1, _LAST + 3),
    "late-append": lambda voter: voter.append(_FIRST, _FIRST + 1),
    "late-copy": _late_copy,
}


@pytest.mark.parametrize("later", _LATER)
def test_nobody_is_elected_who_lacks_what_was_acknowledged(later: str) -> None:
    """P1, P10: the leader may have committed it on this voter's word (Raft dissertation 3.6.1)."""
    voter = Voter(Bed(1))
    voter.append(_FIRST, _LAST)
    assert m.AppendReply(_TERM, _LAST + 1, reset=False, success=True) in voter.said
    voter.disks.clear()

    _LATER[later](voter)

    for again in voter.after_power_cuts():
        voter.bed.check()
        assert not again.grants(voter.rival, m.RequestVote(_TERM + 1, _LAST - 1, _TERM))
        assert again.grants(voter.rival, m.RequestVote(_TERM + 2, _LAST + 3, _TERM))


def test_a_vote_is_given_once() -> None:
    """P9: whenever the power goes after it left, also while the next one is written."""
    voter, request = Voter(Bed(1)), m.RequestVote(_TERM, 1, 0)
    assert voter.grants(voter.leader, request)
    voter.disks.clear()

    assert voter.grants(voter.leader, m.RequestVote(_TERM + 1, 1, 0))

    for again in voter.after_power_cuts():
        voter.bed.check()
        assert not again.grants(voter.rival, request)


def test_a_vote_that_a_lying_disk_tore_is_not_given_again() -> None:
    """P9: its name arrived, and only a part of its bytes. The node does not start."""
    voter, request = Voter(Bed(1)), m.RequestVote(_TERM, 1, 0)
    assert voter.grants(voter.leader, request)
    path = f"{JOURNAL}/vote"

    for size_bytes in range(voter.disk.size(path)):
        state = voter.disk.clone()
        state.open(path, writable=True).truncate(size_bytes)
        state.crash()

        assert not Voter(voter.bed, state).grants(voter.rival, request)
        assert "vote file" in str(voter.bed.checker.violations.pop())
