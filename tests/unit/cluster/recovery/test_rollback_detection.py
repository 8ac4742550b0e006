"""When a node whose disk was put back goes on, and when it begins anew (decision 88)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from sos.base.clock import ManualClock
from sos.cluster.health.status_types import MemberStatus
from sos.cluster.recovery.rollback_detection import OldDisk, Standing, can_spare


def _rows(*old: int, count: int = 3, **away: Any) -> list[MemberStatus]:
    """A leader's table of ``count`` members, those of the numbers ``old`` on older disks; ``away``: changes of others."""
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
        (_rows(), False),  # the leader has not heard of it yet
        (_rows(3, n2={"in_sync": False}), False),  # the accuser may be far behind
        (_rows(3, n2={"reachable": False}), False),
        (_rows(2, 3, count=5), False),  # n2 goes first,
        (_rows(3, count=5, n2={"in_sync": False, "voter": False}), False),  # and comes back
        (_rows(3, 4, count=5), True),
        (_rows(3, 4, count=4), True),
        (_rows(3, count=5, n5={"reachable": False}), False),  # the last spare is not taken
        ([], False),
    ],
)
def test_when_the_others_can_do_without_it(rows: list[MemberStatus], expected: bool) -> None:
    """No two go together, and none while somebody else is not well."""
    assert can_spare("n3", rows) is expected


class Node:
    """n3 of three, which n1 accuses."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self._disk = OldDisk("n3", self.clock)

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
        """Whether it ends at a look within ``seconds``."""
        ended = False
        for _ in range(round(seconds / 0.5)):
            self.clock.advance(0.5)
            ended = ended or self._disk.must_begin_anew(
                Standing(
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


def test_who_may_lack_something_ends_at_once_unless_it_serves() -> None:
    """Protocols.md 1.3: it could elect somebody who lacks it, too. To be elected by such nodes proves nothing."""
    assert Node().ends(follows=False)
    for lacks in ({"acknowledged": None}, {"applied": 9}):
        node = Node()
        assert not node.ends(BUSY, seconds=60, **lacks)
        assert node.ends(follows=False, others="n1", **lacks)


def test_an_election_ends_nobody_who_has_all() -> None:
    """Accused before it, or in the middle of it; a hand-over of its own is one, too."""
    for accused in (True, False):
        node = Node()
        assert not node.ends(BUSY, accused=accused)
        assert not node.ends(follows=False, seconds=4.5)
        assert node.ends(follows=False, seconds=2.0), "two others run, and do not need it"


def test_who_has_all_waits_with_whoever_is_left() -> None:
    """n2, which led, is away for long: n1 alone could heal nobody. When it is back they may elect somebody first."""
    node = Node()
    assert not node.ends(BUSY)
    assert not node.ends(follows=False, others="n1", seconds=60)
    assert not node.ends(follows=False, seconds=4.5)
    assert not node.ends(BUSY)


def test_it_goes_when_the_others_were_well_for_a_while() -> None:
    """Another one that is accused may be about to go, by an older table."""
    node = Node()
    assert not node.ends(_rows(3), seconds=2.5)
    assert not node.ends(BUSY)
    assert not node.ends(_rows(3), seconds=2.5)
    assert node.ends(_rows(3), seconds=1.5)


def test_who_is_not_accused_stays() -> None:
    """Whatever the table says."""
    node = Node()
    assert not node.ends(accused=False, follows=False, seconds=60)
    assert not node.ends(_rows(3), accused=False, seconds=60)
