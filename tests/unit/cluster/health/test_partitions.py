"""Tests of the warnings that the leader derives from the members' connectivity reports."""

import pytest

from sos.base.packing import pack
from sos.catalog.schema.model import Member, NodeId
from sos.cluster.monitors.partitions import PartitionDetector
from sos.cluster.peers import messages
from sos.cluster.peers.messages import ConnectivityReport
from tests.support.clock import ManualClock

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
def test_only_failures_at_the_current_address_count(asked: str, count: int) -> None:
    """A member with a full disk misses an address change, which must not implicate the moved
    member.
    """
    cuts = PartitionDetector(ManualClock())

    cuts.update(
        _MEMBERS, {N3: ConnectivityReport(cores=(), blob_ports={asked: "refused"}, tried=())}
    )

    assert len(cuts.warnings) == count


def test_member_that_is_down_is_not_a_partition() -> None:
    """A member that is down has a warning of its own."""
    clock = ManualClock()
    cuts, reported = (
        PartitionDetector(clock),
        {N2: ConnectivityReport(cores=(N3,), blob_ports={"10.0.0.3:7001": "refused"}, tried=())},
    )

    for _ in range(2):
        cuts.update(_MEMBERS[:2], reported)
        clock.advance(60)

    assert not cuts.warnings


@pytest.mark.parametrize(
    "fields",
    [
        [[], {}],
        [[1], {}, []],
        [[[]], {}, []],
        [[], {"a": 1}, []],
        [{}, [], []],
        [[], {}, 1],
        [[], {}, [1]],
    ],
)
def test_malformed_connectivity_report_is_rejected(fields: list[object]) -> None:
    """An authenticated peer may still be faulty."""
    with pytest.raises(messages.InvalidMessage):
        messages.decode(pack([22, *fields]))


def test_blob_ports_that_a_member_has_not_reached_yet_are_listed() -> None:
    cuts = PartitionDetector(ManualClock())

    cuts.update(_MEMBERS, {N3: ConnectivityReport(cores=(), blob_ports={}, tried=(N2,))})

    assert cuts.untried == {N3: ["n1"]}
