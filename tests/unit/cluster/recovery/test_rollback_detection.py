"""When a node with a rolled-back disk keeps running, and when it is rebuilt."""

from collections.abc import Sequence
from typing import Any

import pytest

from sos.base.timing.slowdown import Slowdown
from sos.cluster.recovery.rollback_detection import ClusterObservation, RollbackDetector, can_spare
from sos.status.status_types import MemberStatus
from tests.support.clock import ManualClock


def _rows(*old: int, count: int = 3, **away: Any) -> list[MemberStatus]:
    """Return a leader's table of ``count`` members, of which those in ``old`` are rolled back.

    ``away`` overrides fields of individual members.
    """
    return [
        MemberStatus(
            name=f"n{number}",
            disk_old=number in old,
            **{"voter": True, "reachable": True, "in_sync": True, **away.get(f"n{number}", {})},
        )
        for number in range(1, count + 1)
    ]


@pytest.mark.parametrize(
    ("rows", "expected"),
    [
        (_rows(3), True),
        (_rows(), False),  # The leader does not know of the rollback yet.
        (_rows(3, n2={"in_sync": False}), False),  # The accuser may be far behind.
        (_rows(3, n2={"reachable": False}), False),
        (_rows(2, 3, count=5), False),  # n2 is rebuilt first.
        # n2 is still being rebuilt.
        (_rows(3, count=5, n2={"in_sync": False, "voter": False}), False),
        (_rows(3, 4, count=5), True),
        (_rows(3, 4, count=4), True),
        # Another member is already unreachable.
        (_rows(3, count=5, n5={"reachable": False}), False),
        ([], False),
    ],
)
def test_node_is_spared_only_while_all_others_are_healthy(
    rows: list[MemberStatus], expected: bool
) -> None:
    """Nodes are rebuilt one at a time, and only while all other members are healthy."""
    assert can_spare("n3", rows) is expected


class Node:
    """Member n3 of three, which n1 refuses as rolled back."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.slowdown = Slowdown()
        self._disk = RollbackDetector("n3", self.clock, slowdown=self.slowdown)

    def ends(
        self,
        rows: Sequence[MemberStatus] = (),
        *,
        accused: bool = True,
        follows: bool = True,
        applied: int = 10,
        acknowledged: int | None = 10,
        others: str = "n1 n2",
        seconds: float = 0.5,
    ) -> bool:
        """Return whether the node stops at any check within ``seconds``."""
        ended = False
        for _ in range(round(seconds / 0.5)):
            self.clock.advance(0.5)
            ended = ended or self._disk.must_rebuild(
                ClusterObservation(
                    accusers=frozenset({"n1"} if accused else ()),
                    follows_majority=follows,
                    applied_index=applied,
                    acknowledged_index=acknowledged if follows else None,
                    rows=rows,
                    others=frozenset(others.split()),
                    majority=2,
                )
            )
        return ended


BUSY = _rows(3, n1={"in_sync": False})


def test_lagging_node_stops_at_once_unless_it_serves() -> None:
    """The node could elect a leader that lacks the same entries, so such a leader proves
    nothing.
    """
    assert Node().ends(follows=False)
    for lacks in ({"acknowledged": None}, {"applied": 9}):
        node = Node()
        assert not node.ends(BUSY, seconds=60, **lacks)
        assert node.ends(follows=False, others="n1", **lacks)


def test_election_does_not_stop_an_up_to_date_node() -> None:
    """The accusation may come before or during the election, which includes a leader transfer."""
    for accused in (True, False):
        node = Node()
        assert not node.ends(BUSY, accused=accused)
        assert not node.ends(follows=False, seconds=4.5)
        assert node.ends(follows=False, seconds=2.0), "two others run, and do not need it"


def test_up_to_date_node_waits_while_the_others_lack_a_majority() -> None:
    """The leader n2 is down, and n1 alone cannot rebuild n3. After n2 returns, they may elect
    one.
    """
    node = Node()
    assert not node.ends(BUSY)
    assert not node.ends(follows=False, others="n1", seconds=60)
    assert not node.ends(follows=False, seconds=4.5)
    assert not node.ends(BUSY)


def test_node_stops_once_the_others_stay_healthy() -> None:
    """Another rolled-back node may be about to stop, based on an older table."""
    node = Node()
    assert not node.ends(_rows(3), seconds=2.5)
    assert not node.ends(BUSY)
    assert not node.ends(_rows(3), seconds=2.5)
    assert node.ends(_rows(3), seconds=1.5)


def test_unaccused_node_keeps_running() -> None:
    """The leader's table alone never stops a node."""
    node = Node()
    assert not node.ends(accused=False, follows=False, seconds=60)
    assert not node.ends(_rows(3), accused=False, seconds=60)


def test_slow_election_causes_no_rebuild_while_cpu_is_short():
    node = Node()
    node.slowdown.cpu.factor = 4.0
    assert not node.ends(BUSY)

    assert not node.ends(follows=False, seconds=15)
    assert node.ends(follows=False, seconds=10)
