"""Fixed schedules in which a simulated node loses its disk at the worst moment."""

from collections.abc import Callable
from contextlib import aclosing
from typing import Any

import pytest

from sos.base.limits import MIB
from sos.catalog.schema.model import AccessKeyId, Stored, StoredHeaders
from sos.service.objects.requests import FoundObject, ObjectRef, PutRequest
from sos.service.services import Services
from tests.support.node_sim.cluster import ACCESS_KEY, Cluster
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.schedule import capturing_logs
from tests.support.node_sim.workloads.clients import BUCKET, Body, body_of

_TARGET = ObjectRef(access_key=AccessKeyId(ACCESS_KEY), bucket=BUCKET, key="known to two")
_PATIENCE_S = 60.0


def _ask(cluster: Cluster, ask: Callable[[Services], Any]) -> Any:
    answers = cluster.call(ask)
    assert cluster.world.wait_for(lambda: bool(answers), _PATIENCE_S)
    return answers[0]


def _begin(cluster: Cluster) -> None:
    """Start the cluster, wait until all members serve, and create the bucket."""
    cluster.start()
    assert cluster.world.wait_for(cluster.is_whole, _PATIENCE_S)
    _ask(
        cluster,
        lambda cases: cases.buckets.create(
            cases.sessions.internal(), AccessKeyId(ACCESS_KEY), BUCKET
        ),
    )


def _put(cluster: Cluster, size: int) -> bytes:
    """Store an object of ``size`` bytes, and return its content."""
    request = PutRequest(target=_TARGET, headers=StoredHeaders(content_type="a/b"))
    data = body_of(1, size)
    body = Body(data, 0.0, declares_length=True)
    assert isinstance(
        _ask(cluster, lambda cases: cases.objects.put(cases.sessions.internal(), request, body)),
        Stored,
    )
    return data


def test_wiped_node_cannot_elect_a_stale_leader() -> None:
    """P16: n1 and n2 commit without n3. Then n1 stops and n2 is wiped: n2 and n3 must not serve."""
    cluster = Cluster(54)
    n1, n2, n3 = cluster.machines.values()
    try:
        with capturing_logs(cluster):
            _begin(cluster)
            n3.kill()
            assert cluster.world.wait_for(lambda: cluster.leader() in (n1, n2), _PATIENCE_S)
            _put(cluster, 100)
            n1.kill()
            n2.wipe()

            n2.start()
            n3.start()
            forgot = cluster.world.wait_for(lambda: cluster.leader() is not None, 30.0)

            assert not forgot, "two nodes that do not know an acknowledged write lead"
            n1.start()
            assert cluster.world.wait_for(cluster.is_whole, _PATIENCE_S), cluster.describe_state()
            found = _ask(
                cluster,
                lambda cases: cases.reader.find(cases.sessions.internal(), _TARGET, with_body=True),
            )
            assert found.record.size_bytes == 100
            cluster.watch.check()
    finally:
        cluster.close()


def test_empty_node_is_never_reported_as_damaged() -> None:
    """P16: the node connects before it announces that it is empty.

    The difference matters because `sos doctor` counts a damaged node among the survivors.
    """
    cluster = Cluster(1)
    n1, _, n3 = cluster.machines.values()
    shown: set[str] = set()

    def is_called_empty() -> bool:
        assert n1.member is not None
        shown.update(n1.member.membership.discovery.without_data().values())
        return "empty" in shown

    try:
        with capturing_logs(cluster):
            _begin(cluster)
            n3.wipe()

            n3.start()

            assert cluster.world.wait_for(is_called_empty, _PATIENCE_S)
            assert shown == {"empty"}
    finally:
        cluster.close()


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_lost_disk_is_rebuilt_from_two_partly_corrupt_replicas(seed: int) -> None:
    """P7: n1 and n2 have different corrupt blocks when n3 is wiped, so every block survives."""
    size = 3 * MIB
    cluster = Cluster(seed)
    n1, n2, n3 = cluster.machines.values()
    try:
        with capturing_logs(cluster):
            _begin(cluster)
            data = _put(cluster, size)
            assert cluster.world.wait_for(lambda: all(map(_blobs, (n1, n2, n3))), _PATIENCE_S)
            assert cluster.world.wait_for(cluster.is_whole, _PATIENCE_S)
            (path,) = _blobs(n1)
            n1.disk.flip_bit(f"{n1.blobs}/{path}", 0)
            n2.disk.flip_bit(f"{n2.blobs}/{path}", 8 * MIB)

            n3.wipe()
            n3.start()

            assert cluster.world.wait_for(cluster.is_whole, _PATIENCE_S), cluster.describe_state()
            assert _ask(cluster, _read) == data
    finally:
        cluster.close()


def _blobs(machine: Machine) -> list[str]:
    """Return the relative paths of the blobs that the node's applied catalog references."""
    assert machine.store is not None
    with machine.store.view() as view:
        names = [record.blob.hex() for record in view.blobs()]
    return [f"{name[-2:]}/{name}" for name in names]


async def _read(cases: Services) -> bytes:
    found = await cases.reader.find(cases.sessions.internal(), _TARGET, with_body=True)
    assert isinstance(found, FoundObject)
    async with aclosing(
        cases.reader.read(cases.sessions.internal(), found, 0, found.record.size_bytes)
    ) as chunks:
        return b"".join([bytes(chunk) async for chunk in chunks])
