"""What the leader makes of the words of members on whom they do not reach (decision 118)."""

from __future__ import annotations

import pytest

from sos.base.clock import ManualClock
from sos.catalog.schema.model import NodeId
from sos.cluster import messages
from sos.cluster.health.partitions import Cuts, Unreached
from sos.raft.members import Member

_MEMBERS = [
    Member(
        node=f"n{number}@{number:016x}",
        address=f"10.0.0.{number}:7000",
        blob_address=f"10.0.0.{number}:7001",
        s3_address=f"10.0.0.{number}:9000",
    )
    for number in (1, 2, 3)
]
N2, N3 = (NodeId(one.node) for one in _MEMBERS[1:])


@pytest.mark.parametrize(("asked", "count"), [("10.0.0.2:7001", 1), ("10.0.9.9:7001", 0)])
def test_only_the_address_in_force_counts(asked: str, count: int) -> None:
    """A member with a full disk has not heard of a move; the advice was to restart the healthy one."""
    cuts = Cuts(ManualClock())

    cuts.update(_MEMBERS, {N3: Unreached(cores=(), blob_ports={asked: "refused"})})

    assert len(cuts.warnings) == count


def test_a_member_that_is_away_is_no_cut() -> None:
    """It has a line of its own."""
    clock = ManualClock()
    cuts, told = Cuts(clock), {N2: Unreached(cores=(N3,), blob_ports={"10.0.0.3:7001": "refused"})}

    for _ in range(2):
        cuts.update(_MEMBERS[:2], told)
        clock.advance(60)

    assert not cuts.warnings


@pytest.mark.parametrize(
    "fields", [[[]], [[1], {}], [[[]], {}], [[], {"a": 1}], [{}, []], [[], {}, 1], [[], {}, [1]]]
)
def test_a_word_of_another_shape_is_refused(fields: list[object]) -> None:
    """The peer has the cluster key, but may be broken."""
    with pytest.raises(messages.AppRefused):
        messages.check_unreached(fields)


def test_a_member_of_an_older_release_is_not_waited_for() -> None:
    """It tells nothing of whom it has tried, and the doctor would never be content."""
    cuts = Cuts(ManualClock())
    older, newer = messages.check_unreached([[], {}]), messages.check_unreached([[], {}, [N2]])

    cuts.update(_MEMBERS, {N2: older, N3: newer})

    assert cuts.untried == {N3: ["n1"]}
