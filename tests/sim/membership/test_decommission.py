"""Removal of a member that holds the only replica of a blob and is unreachable."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import replace
from typing import Any, Final

import pytest

from sos.catalog.schema.model import AccessKeyId, NodeId, Stored, StoredHeaders
from sos.cluster.reporting.member_status import member_views
from sos.raft.log.format import HEADER_BYTES
from sos.raft.messages import encode_members
from sos.service.objects.requests import ObjectRef, PutRequest
from sos.service.services import Services
from tests.support.node_sim.cluster import ACCESS_KEY, Cluster
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.schedule import capturing_logs
from tests.support.node_sim.workloads.clients import BUCKET, Body, body_of

_TARGET: Final = ObjectRef(access_key=AccessKeyId(ACCESS_KEY), bucket=BUCKET, key="only on one")
_SIZE: Final = 100_000
_PATIENCE_S: Final = 60.0


class _Scenario:
    """A cluster in which ``away`` is down and holds the object's only replica."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.away, *self.staying = cluster.machines.values()

    def fill(self) -> None:
        """Start the cluster, and store the object on all nodes."""
        cluster = self.cluster
        cluster.start()
        self.wait(cluster.is_whole)
        self.call(
            lambda cases: cases.buckets.create(
                cases.sessions.internal(), AccessKeyId(ACCESS_KEY), BUCKET
            )
        )
        assert isinstance(self.put(_TARGET.key), Stored)
        self.wait(lambda: all(map(_replicas, cluster.machines.values())) and cluster.is_whole())

    def put(self, key: str, *, size: int = _SIZE) -> Any:
        headers = StoredHeaders(content_type="a/b")
        request = PutRequest(target=replace(_TARGET, key=key), headers=headers)
        body = Body(body_of(1, size), 0.0, declares_length=True)
        return self.call(lambda cases: cases.objects.put(cases.sessions.internal(), request, body))

    def prepare(self) -> None:
        self.fill()
        self.away.kill()
        self.away.is_leaving = True
        for machine in self.staying:
            for path in _replicas(machine):
                machine.disk.lose_file(path)
            machine.kill_gateway(0)  # a new gateway triggers an inventory comparison
        self.wait(lambda: self.unreachable() == 1)

    def unreachable(self) -> int | None:
        leader = self.cluster.leader()
        member = None if leader is None else leader.member
        return None if member is None else member.replication.under_replication.census.unreachable

    def call(self, ask: Callable[[Services], Any]) -> Any:
        answers = self.cluster.call(ask)
        self.wait(lambda: bool(answers))
        return answers[0]

    def until(self, state: str, action: str, *, name: str = "", **more: Any) -> dict[str, Any]:
        """Repeat a command as `sos member` does, and check that it ends in ``state``."""
        said = self.cluster.change({"action": action, "name": name or self.away.name, **more})
        assert said["state"] == state, said
        return said

    def mark(self) -> None:
        """Mark ``away`` as leaving, as a leader would that began the removal and then died."""
        leader = self.cluster.leader()
        assert leader is not None
        assert leader.core is not None
        assert leader.member is not None
        raft = leader.member.raft
        listed = next(one for one in raft.members.members if one.name == self.away.name)
        marked = raft.members.with_member(replace(listed, leaving=True))
        leader.core.loop.call_soon(lambda: raft.propose(encode_members(marked), lambda _: None))
        self.wait(lambda: raft.members == marked)

    def check_read(self) -> None:
        """Wait until the removed node has exited, and check the object on the remaining nodes."""
        self.wait(lambda: not self.away.gateways)
        found = self.call(
            lambda cases: cases.reader.find(cases.sessions.internal(), _TARGET, with_body=True)
        )
        assert found.record.size_bytes == _SIZE
        for machine in self.staying:
            assert all(path in machine.disk.durable_names for path in _replicas(machine))

    def wait(self, condition: Callable[[], bool]) -> None:
        assert self.cluster.world.wait_for(condition, _PATIENCE_S), self.cluster.describe_state()


def _replicas(machine: Machine) -> list[str]:
    assert machine.store is not None
    with machine.store.view() as view:
        names = [record.blob.hex() for record in view.blobs()]
    return [f"{machine.blobs}/{name[-2:]}/{name}" for name in names]


@contextmanager
def _scenario(
    seed: int, *, nodes: int = 3, prepare: Callable[[_Scenario], None] = _Scenario.prepare
) -> Iterator[_Scenario]:
    cluster = Cluster(seed, nodes=nodes)
    try:
        with capturing_logs(cluster):
            scenario = _Scenario(cluster)
            prepare(scenario)
            yield scenario
            cluster.watch.check()
    finally:
        cluster.close()


def test_removal_waits_for_a_rebooting_only_holder() -> None:
    """The removal is refused until the member is back and its blob has been replicated."""
    with _scenario(1) as scenario:
        said = scenario.until("refused", "remove")
        assert "1 blobs are only on n1, which cannot be reached: start it;" in said["reason"]
        assert scenario.cluster.listed() == {"n1", "n2", "n3"}

        scenario.away.start()
        scenario.wait(scenario.cluster.is_serving)
        scenario.until("done", "remove")

        assert scenario.cluster.listed() == {"n2", "n3"}
        scenario.check_read()


def test_decommission_waits_for_a_member_that_died() -> None:
    """The removal resumes when the member is back, under any leader. No blob is given up."""
    with _scenario(2) as scenario:
        scenario.mark()
        said = scenario.until("refused", "remove")
        assert "start it, and its removal goes on" in said["reason"]
        leader = scenario.cluster.leader()
        assert leader is not None
        assert leader.member is not None
        leader.member.raft.transfer_leadership()
        scenario.wait(lambda: scenario.cluster.leader() not in (None, leader))
        scenario.cluster.world.run_for(_PATIENCE_S)
        assert scenario.cluster.listed() == {"n1", "n2", "n3"}

        scenario.away.start()
        scenario.wait(lambda: scenario.cluster.listed() == {"n2", "n3"})

        scenario.check_read()


def test_operator_can_accept_the_loss_of_blobs() -> None:
    """A member with a lost disk is removed once the operator states how many blobs are lost."""
    with _scenario(3) as scenario:
        assert "`--lost 1`" in scenario.until("refused", "remove")["reason"]
        scenario.until("done", "remove", lost=1)
        assert scenario.cluster.listed() == {"n2", "n3"}

        scenario.away.wipe()
        scenario.away.is_leaving = False
        scenario.away.start()
        address = str(scenario.away.config.node.address)
        scenario.until("done", "add", address=address)
        scenario.until("done", "remove")
        assert scenario.cluster.listed() == {"n2", "n3"}, "a lost blob blocked a removal"


def test_others_can_leave_while_the_only_holder_is_down() -> None:
    """Removing another member does not affect a blob that only the unreachable member holds."""
    with _scenario(4, nodes=5) as scenario:
        other = scenario.staying.pop()
        other.is_leaving = True
        scenario.until("done", "remove", name=other.name)
        assert scenario.cluster.listed() == {"n1", "n2", "n3", "n4"}

        scenario.away.is_leaving = False
        scenario.away.start()
        scenario.wait(lambda: scenario.unreachable() == 0)
        found = scenario.call(
            lambda cases: cases.reader.find(cases.sessions.internal(), _TARGET, with_body=True)
        )
        assert found.record.size_bytes == _SIZE


def test_removal_sees_the_findings_of_a_comparison_that_just_ended() -> None:
    """A leader that decides right when an inventory comparison ends sees the missing replicas."""
    with _scenario(5, nodes=2, prepare=_Scenario.fill) as scenario:
        (remaining,), leaving = scenario.staying, scenario.away
        if scenario.cluster.leader() is leaving:
            assert leaving.member is not None
            leaving.member.raft.transfer_leadership()
            scenario.wait(
                lambda: scenario.cluster.leader() is remaining and scenario.cluster.is_whole()
            )
        member = remaining.member
        assert member is not None
        for path in _replicas(remaining):
            remaining.disk.lose_file(path)
        remaining.kill_gateway(0)  # triggers an inventory comparison
        leaving.is_leaving = True
        scenario.cluster.watch.is_static = False  # a single member remains in the end
        scenario.mark()

        def is_compared() -> bool:
            leaving.kill_gateway(0)  # no node can serve the blob for now
            views = {view.node: view for view in member_views(member)}
            return member.replication.resync_scheduler.is_compared(views[NodeId(remaining.node_id)])

        scenario.wait(lambda: not is_compared())
        assert scenario.cluster.world.wait_for(is_compared, _PATIENCE_S, step_s=0.001)
        member.membership.reconciler.update(member_views(member))

        scenario.wait(lambda: scenario.cluster.listed() == {remaining.name})
        scenario.check_read()


def test_slow_leader_does_not_hand_over_to_a_leaving_member() -> None:
    """That member would hand back at once, which restarts the slow disk's pre-removal check."""
    with _scenario(6, nodes=2, prepare=_Scenario.fill) as scenario:
        remaining = scenario.cluster.leader()
        assert remaining is not None
        (leaving,) = (one for one in scenario.cluster.machines.values() if one is not remaining)
        leaving.is_leaving = True
        scenario.cluster.watch.is_static = False
        remaining.sync_range_s = (0.2, 0.2)
        for _ in range(8):  # slightly too few slow writes to trigger a transfer
            scenario.put("small", size=8)

        scenario.until("done", "remove", name=leaving.name)

        assert scenario.cluster.listed() == {remaining.name}
        assert not scenario.cluster.world.counts["core.leader.hands_over"]


@pytest.mark.long
def test_rebuilt_leaving_member_hands_over_the_blobs_it_kept() -> None:
    """The member lost its journal but kept its blobs. It can leave after it is added again."""
    with _scenario(5) as scenario:
        scenario.mark()
        disk, journal = scenario.away.disk, f"{scenario.away.config.node.data}/journal"
        first = next(name for name in disk.listing(journal) if name.endswith(".seg"))
        disk.flip_bit(f"{journal}/{first}", 8 * HEADER_BYTES + 77)
        scenario.away.may_be_damaged = True
        scenario.cluster.keep_up(lambda: 0.5)

        said = scenario.until("refused", "remove")
        address = str(scenario.away.config.node.address)
        assert f"`sos member add n1={address}`" in said["reason"]
        scenario.until("done", "add", address=address)
        scenario.wait(scenario.cluster.is_whole)
        scenario.until("done", "remove")

        assert scenario.cluster.listed() == {"n2", "n3"}
        for machine in scenario.staying:
            assert all(path in machine.disk.durable_names for path in _replicas(machine))
