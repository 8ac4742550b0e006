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

    cuts.update(_MEMBERS, {N3: ConnectivityReport(cores=(), blob_ports={asked: "refused"})})

    assert len(cuts.warnings) == count


def test_member_that_is_down_is_not_a_partition() -> None:
    """A member that is down has a warning of its own."""
    clock = ManualClock()
    cuts, reported = (
        PartitionDetector(clock),
        {N2: ConnectivityReport(cores=(N3,), blob_ports={"10.0.0.3:7001": "refused"})},
    )

    for _ in range(2):
        cuts.update(_MEMBERS[:2], reported)
        clock.advance(60)

    assert not cuts.warnings


@pytest.mark.parametrize(
    "fields", [[[]], [[1], {}], [[[]], {}], [[], {"a": 1}], [{}, []], [[], {}, 1], [[], {}, [1]]]
)
def test_malformed_connectivity_report_is_rejected(fields: list[object]) -> None:
    """An authenticated peer may still be faulty."""
    with pytest.raises(messages.InvalidMessage):
        messages.decode(pack([22, *fields]))


def test_a_member_of_an_older_release_is_not_waited_for() -> None:
    """An older release does not report its probes, so the doctor would wait for them forever."""
    cuts = PartitionDetector(ManualClock())
    older, newer = (
        messages.decode(pack([22, [], {}])),
        messages.decode(pack([22, [], {}, [N2]])),
    )

    cuts.update(_MEMBERS, {N2: older, N3: newer})

    assert cuts.untried == {N3: ["n1"]}
