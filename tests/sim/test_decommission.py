"""Whole nodes of which one is to leave while it alone has copies, and is away."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, Final

from sos.catalog.schema.model import AccessKeyId, NodeId, Stored, StoredHeaders
from sos.cluster.health.member_status import member_views
from sos.node.gateway import UseCases
from sos.raft.log.format import HEADER_BYTES
from sos.raft.messages import encode_members
from sos.service.requests import PutRequest, Target
from tests.support.node_sim.clients import BUCKET, Body, body_of
from tests.support.node_sim.cluster import ACCESS_KEY, Cluster
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.schedule import listening

_TARGET: Final = Target(access_key=AccessKeyId(ACCESS_KEY), bucket=BUCKET, key="only on one")
_SIZE: Final = 100_000
_PATIENCE_S: Final = 60.0


class _Bed:
    """A cluster in which ``away`` is down, and alone has the object's copy."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.away, *self.staying = cluster.machines.values()

    def fill(self) -> None:
        """The object lies on all nodes."""
        cluster = self.cluster
        cluster.start()
        self.wait(cluster.is_whole)
        self.call(
            lambda cases: cases.buckets.create(
                cases.sessions.internal(), AccessKeyId(ACCESS_KEY), BUCKET
            )
        )
        assert isinstance(self.put(_TARGET.key), Stored)
        self.wait(lambda: all(map(_copies, cluster.machines.values())) and cluster.is_whole())

    def put(self, key: str, *, size: int = _SIZE) -> Any:
        headers = StoredHeaders(content_type="a/b")
        request = PutRequest(target=_TARGET._replace(key=key), headers=headers)
        body = Body(body_of(1, size), 0.0, tells_length=True)
        return self.call(lambda cases: cases.objects.put(cases.sessions.internal(), request, body))

    def prepare(self) -> None:
        self.fill()
        self.away.kill()
        self.away.is_leaving = True
        for machine in self.staying:
            for path in _copies(machine):
                machine.disk.lose_file(path)
            machine.kill_gateway(0)  # whoever serves next is compared
        self.wait(lambda: self.unreachable() == 1)

    def unreachable(self) -> int | None:
        leader = self.cluster.leader()
        member = None if leader is None else leader.member
        return None if member is None else member.risks.shown.unreachable_blobs

    def call(self, ask: Callable[[UseCases], Any]) -> Any:
        answers = self.cluster.call(ask)
        self.wait(lambda: bool(answers))
        return answers[0]

    def until(self, state: str, action: str, *, name: str = "", **more: Any) -> dict[str, Any]:
        """Repeat a command as `sos member` does, until it ends with ``state``."""
        said = self.cluster.change({"action": action, "name": name or self.away.name, **more})
        assert said["state"] == state, said
        return said

    def mark(self) -> None:
        """It leaves, as the list says; the leader that began that was gone a moment later."""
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
        """The object is read where it was copied to; who left has ended."""
        self.wait(lambda: not self.away.gateways)
        found = self.call(
            lambda cases: cases.reader.find(cases.sessions.internal(), _TARGET, with_body=True)
        )
        assert found.record.size_bytes == _SIZE
        for machine in self.staying:
            assert all(path in machine.disk.durable_names for path in _copies(machine))

    def wait(self, condition: Callable[[], bool]) -> None:
        assert self.cluster.world.wait_for(condition, _PATIENCE_S), self.cluster.standing()


def _copies(machine: Machine) -> list[str]:
    assert machine.store is not None
    with machine.store.view() as view:
        names = [record.blob.hex() for record in view.blobs()]
    return [f"{machine.blobs}/{name[-2:]}/{name}" for name in names]


@contextmanager
def _bed(
    seed: int, *, nodes: int = 3, prepare: Callable[[_Bed], None] = _Bed.prepare
) -> Iterator[_Bed]:
    cluster = Cluster(seed, nodes=nodes)
    try:
        with listening(cluster):
            bed = _Bed(cluster)
            prepare(bed)
            yield bed
            cluster.watch.check()
    finally:
        cluster.close()


def test_a_restart_is_no_removal() -> None:
    """protocols.md 3.6: the member that alone has a blob is only rebooting: it is asked for, and leaves after that."""
    with _bed(1) as bed:
        said = bed.until("refused", "remove")
        assert "1 blobs are only on n1, which cannot be reached: start it;" in said["reason"]
        assert bed.cluster.listed() == {"n1", "n2", "n3"}

        bed.away.start()
        bed.wait(bed.cluster.is_serving)
        bed.until("done", "remove")

        assert bed.cluster.listed() == {"n2", "n3"}
        bed.check_read()


def test_who_dies_while_it_leaves_is_waited_for() -> None:
    """protocols.md 3.6: its removal goes on when it is back, whoever leads; nothing is given up meanwhile."""
    with _bed(2) as bed:
        bed.mark()
        said = bed.until("refused", "remove")
        assert "start it, and its removal goes on" in said["reason"]
        leader = bed.cluster.leader()
        assert leader is not None
        assert leader.member is not None
        leader.member.raft.transfer_leadership()
        bed.wait(lambda: bed.cluster.leader() not in (None, leader))
        bed.cluster.world.run_for(_PATIENCE_S)
        assert bed.cluster.listed() == {"n1", "n2", "n3"}

        bed.away.start()
        bed.wait(lambda: bed.cluster.listed() == {"n2", "n3"})

        bed.check_read()


def test_a_person_gives_up_what_is_lost() -> None:
    """protocols.md 3.6: a disk that is gone for good keeps nobody, once somebody named how much goes with it."""
    with _bed(3) as bed:
        assert "`--lost 1`" in bed.until("refused", "remove")["reason"]
        bed.until("done", "remove", lost=1)
        assert bed.cluster.listed() == {"n2", "n3"}

        bed.away.wipe()
        bed.away.is_leaving = False
        bed.away.start()
        address = str(bed.away.config.node.address)
        bed.until("done", "add", address=address)
        bed.until("done", "remove")
        assert bed.cluster.listed() == {"n2", "n3"}, "what nobody has is in nobody's way"


def test_others_leave_while_the_only_holder_is_away() -> None:
    """What only it has stays with it, whoever else goes."""
    with _bed(4, nodes=5) as bed:
        other = bed.staying.pop()
        other.is_leaving = True
        bed.until("done", "remove", name=other.name)
        assert bed.cluster.listed() == {"n1", "n2", "n3", "n4"}

        bed.away.is_leaving = False
        bed.away.start()
        bed.wait(lambda: bed.unreachable() == 0)
        found = bed.call(
            lambda cases: cases.reader.find(cases.sessions.internal(), _TARGET, with_body=True)
        )
        assert found.record.size_bytes == _SIZE


def test_nobody_leaves_before_what_a_comparison_found_is_seen() -> None:
    """protocols.md 3.6: a leader that looks the moment a comparison ends sees what it found missing."""
    with _bed(5, nodes=2, prepare=_Bed.fill) as bed:
        (heir,), leaving = bed.staying, bed.away
        if bed.cluster.leader() is leaving:
            assert leaving.member is not None
            leaving.member.raft.transfer_leadership()
            bed.wait(lambda: bed.cluster.leader() is heir and bed.cluster.is_whole())
        member = heir.member
        assert member is not None
        for path in _copies(heir):
            heir.disk.lose_file(path)
        heir.kill_gateway(0)  # so it is compared
        leaving.is_leaving = True
        bed.cluster.watch.is_static = False  # one of them is enough in the end
        bed.mark()

        def is_compared() -> bool:
            leaving.kill_gateway(0)  # nobody gives the blob for now
            views = {view.node: view for view in member_views(member)}
            return member.catch_up.is_compared(views[NodeId(heir.node_id)])

        bed.wait(lambda: not is_compared())
        assert bed.cluster.world.wait_for(is_compared, _PATIENCE_S, step_s=0.001)
        member.driver.update(member_views(member))

        bed.wait(lambda: bed.cluster.listed() == {heir.name})
        bed.check_read()


def test_a_slow_leader_hands_nothing_to_who_is_to_leave() -> None:
    """That one would hand back at once, and the last look at the slow disk would begin again."""
    with _bed(6, nodes=2, prepare=_Bed.fill) as bed:
        heir = bed.cluster.leader()
        assert heir is not None
        (leaving,) = (one for one in bed.cluster.machines.values() if one is not heir)
        leaving.is_leaving = True
        bed.cluster.watch.is_static = False
        heir.sync_range_s = (0.2, 0.2)
        for _ in range(8):  # a little less than it takes to hand over
            bed.put("small", size=8)

        bed.until("done", "remove", name=leaving.name)

        assert bed.cluster.listed() == {heir.name}
        assert not bed.cluster.world.counts["core.leader.hands_over"]


def test_a_leaving_member_that_was_renewed_gives_back_what_it_kept() -> None:
    """Its journal was damaged, its blobs are there: a person lets it in again, and then it may leave."""
    with _bed(5) as bed:
        bed.mark()
        disk, journal = bed.away.disk, f"{bed.away.config.node.data}/journal"
        first = next(name for name in disk.listing(journal) if name.endswith(".seg"))
        disk.flip_bit(f"{journal}/{first}", 8 * HEADER_BYTES + 77)
        bed.away.may_be_damaged = True
        bed.cluster.keep_up(lambda: 0.5)

        said = bed.until("refused", "remove")
        address = str(bed.away.config.node.address)
        assert f"`sos member add n1={address}`" in said["reason"]
        bed.until("done", "add", address=address)
        bed.wait(bed.cluster.is_whole)
        bed.until("done", "remove")

        assert bed.cluster.listed() == {"n2", "n3"}
        for machine in bed.staying:
            assert all(path in machine.disk.durable_names for path in _copies(machine))
