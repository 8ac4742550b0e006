"""Resync on simulated nodes: crashes in the middle, progress reports and request sizes."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final

import pytest

from sos.base.limits import KIB, MIB
from sos.base.timing.slowdown import Slowdown
from sos.blob.rpc.client import PeerClient
from sos.blob.store.format import file_bytes
from sos.blob.store.layout import FAN_OUT, blob_path
from sos.catalog.schema.model import AccessKeyId, NodeId, WriteCondition
from sos.cluster.reporting.metrics import CoreMetrics
from sos.cluster.reporting.status import formed_status
from sos.service.objects.requests import ObjectRef
from sos.service.services import Services
from tests.support.crash.calls import Run
from tests.support.node_sim.cluster import ACCESS_KEY
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.workloads.clients import BUCKET

_SIZES: Final = {"small": [20 * KIB] * 130, "large": [3 * MIB] * 6}


def _replicas(machine: Machine, of: Machine) -> int:
    """Count the blobs in the catalog of ``of`` that have a replica file on ``machine``."""
    assert of.store is not None
    with of.store.view() as view:
        return sum(machine.disk.exists(blob_path(machine.blobs, row.blob)) for row in view.blobs())


@pytest.mark.parametrize("kind", _SIZES)
@pytest.mark.parametrize("victim", ["source", "target", "leader"])
def test_resync_resumes_after_a_crash(run: Run, victim: str, kind: str) -> None:
    """The target writes each blob once, and at most one blob a second time."""
    cluster, sizes, (leader, source, target) = run.cluster, _SIZES[kind], run.roles()
    cluster.retire(target)
    run.asked = leader
    for number, size in enumerate(sizes):
        run.put(f"missed-{number}", size)
    written = target.disk.written
    written.clear()
    target.sync_range_s = (0.005, 0.02)
    cluster.machines[target.name] = target
    assert cluster.world.wait_for(lambda: _replicas(target, leader) > 1, 30.0, step_s=0.002)
    assert _replicas(target, leader) < len(sizes), "the resync ended before the crash"

    {"source": source, "target": target, "leader": leader}[victim].kill()

    run.until(cluster.is_whole)
    assert _replicas(target, leader) == 1 + len(sizes)
    copied = sum(count for path, count in written.items() if "/blobs/" in path)
    once = sum(map(file_bytes, sizes))
    assert once <= copied <= once + file_bytes(sizes[0])
    run.asked = target
    run.check()


def test_status_and_metrics_report_resync_progress(run: Run) -> None:
    """An uninvolved member reports consistent figures for progress, rate and remaining time."""
    cluster, (run.asked, watching, target) = run.cluster, run.roles()
    cluster.retire(target)
    count, size_bytes = 24, 300 * KIB
    for number in range(count):
        run.put(f"missed-{number}", size_bytes)
    target.sync_range_s = (0.3, 0.3)
    cluster.machines[target.name] = target
    assert watching.member is not None
    assert watching.core is not None
    member, metrics, scraped = watching.member, CoreMetrics(slowdown=Slowdown()), list[bytes]()
    metrics.observe(member, list)

    def row() -> dict[str, Any]:
        rows = formed_status(member, is_ready=True, warnings=[], now_ms=0)["members"]
        return next(row for row in rows if row["name"] == target.name)

    async def scrape() -> None:
        scraped.append(await metrics.scrape(()))

    run.until(lambda: bool(row()["eta_s"]))
    shown = row()
    watching.core.loop.create_task(scrape())
    run.until(lambda: bool(scraped))

    resync = shown["resync"]
    assert (resync["blobs_total"], resync["bytes_total"]) == (count, count * size_bytes)
    assert 0 < resync["bytes_done"] < resync["bytes_total"]
    left_s = (resync["bytes_total"] - resync["bytes_done"]) / resync["bytes_s"]
    assert shown["eta_s"] == pytest.approx(left_s, abs=0.06)
    sample = rf'sos_member_eta_seconds{{.*"{target.name}".*}} (\S+)'
    assert re.findall(sample, scraped[0].decode()) == [str(shown["eta_s"])]
    (left,) = re.findall(sample.replace("eta_seconds", "resync_bytes_left"), scraped[0].decode())
    assert float(left) == resync["bytes_total"] - resync["bytes_done"]


def test_unknown_values_have_no_metric_sample(run: Run) -> None:
    """A 0 would claim that no blob is damaged, or that an unreachable member has disk space."""
    cluster, (leader, away, _) = run.cluster, run.roles()
    cluster.retire(away)
    cluster.world.run_for(4.0)
    assert leader.member is not None
    assert leader.core is not None
    metrics = CoreMetrics(slowdown=Slowdown())
    metrics.observe(leader.member, list)
    leader.member.replication.scrubs._values = {}  # as before a gateway's first report

    scrape = leader.core.loop.create_task(metrics.scrape(()))
    run.until(scrape.done)

    page = scrape.result().decode()
    assert "\nsos_damaged_blobs{" not in page
    for name in ("disk_low", "disk_full"):
        reported = re.findall(rf'\nsos_member_{name}{{.*member="(\w+)"', page)
        assert sorted(reported) == sorted(cluster.machines), name


def test_small_replicas_share_directory_syncs(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """One directory sync for each replica would limit the speed of a resync."""
    cluster, (leader, source, target) = run.cluster, run.roles()
    cluster.retire(target)
    for number in range(64):
        run.asked = (leader, source)[number % 2]
        run.put(f"missed-{number}", 20 * KIB)
    synced: list[str] = []
    sync = target.disk.fsync_directory

    def noted(path: str) -> None:
        if path.removeprefix(f"{target.blobs}/") in FAN_OUT and target.disk.has_pending(path):
            synced.append(path)
        sync(path)

    monkeypatch.setattr(target.disk, "fsync_directory", noted)
    cluster.machines[target.name] = target

    run.until(cluster.is_whole)

    assert 1 <= len(synced) <= 8, synced


@pytest.mark.parametrize(("delay_s", "blocks_max"), [(0.0001, 2), (0.02, 8)], ids=["near", "far"])
def test_read_ahead_grows_only_with_latency(
    run: Run, monkeypatch: pytest.MonkeyPatch, delay_s: float, blocks_max: int
) -> None:
    """Requested bytes arrive in a burst and are refetched after a crash, so requests stay small.

    A distant holder is still asked for several blocks at a time.
    """
    cluster, (run.asked, _, target) = run.cluster, run.roles()
    cluster.retire(target)
    for number in range(2):  # one from each holder
        run.put(f"missed-{number}", 16 * MIB)
    asked: list[int] = []
    get = PeerClient.get

    def noted(peers: PeerClient, peer: Any, blob: Any, start: int, stop: int, **more: Any) -> Any:
        asked.append((stop - start) // MIB)
        return get(peers, peer, blob, start, stop, **more)

    monkeypatch.setattr(PeerClient, "get", noted)
    cluster.streams.delay_s = (delay_s, delay_s)
    cluster.machines[target.name] = target

    run.until(cluster.is_whole)

    assert (sum(asked), max(asked)) == (32, blocks_max), asked


@pytest.mark.parametrize("size_bytes", [200 * KIB, 300 * KIB, MIB])
def test_resync_keeps_a_few_mib_in_flight_for_any_blob_size(
    run: Run, monkeypatch: pytest.MonkeyPatch, size_bytes: int
) -> None:
    """Holders read and send all requested blobs in one burst, which delays their clients."""
    cluster, (run.asked, _, target) = run.cluster, run.roles()
    cluster.retire(target)
    for number in range(20):
        run.put(f"missed-{number}", size_bytes)
    under_way = [0]
    get = PeerClient.get

    @asynccontextmanager
    async def noted(
        peers: PeerClient, peer: Any, blob: Any, start: int, stop: int, **more: Any
    ) -> AsyncIterator[Any]:
        under_way.append(under_way[-1] + stop - start)
        async with get(peers, peer, blob, start, stop, **more) as answer:
            yield answer
        under_way.append(under_way[-1] - (stop - start))

    monkeypatch.setattr(PeerClient, "get", noted)
    cluster.streams.delay_s = (0.01, 0.01)
    cluster.machines[target.name] = target

    run.until(cluster.is_whole)

    assert 4 * size_bytes <= max(under_way) <= 4 * MIB


def test_progress_shows_in_the_middle_of_a_large_blob(run: Run) -> None:
    """Otherwise the rate and the remaining time would be wrong until the blob is complete."""
    cluster, (leader, _, target) = run.cluster, run.roles()
    cluster.retire(target)
    run.asked = leader
    run.put("missed", 16 * MIB)
    cluster.streams.delay_s = (0.1, 0.1)  # progress is reported once a second
    cluster.machines[target.name] = target
    shown: list[tuple[int, int]] = []

    def look() -> bool:
        assert leader.member is not None
        if resync := leader.member.replication.resync_scheduler.resync(NodeId(target.node_id)):
            shown.append((resync.blobs_done, resync.bytes_done))
        return cluster.is_whole()

    run.until(look)

    assert any(blobs == 0 and done > 0 for blobs, done in shown), shown
    assert shown == sorted(shown)
    assert shown[-1][1] <= 16 * MIB


def test_resync_runs_at_its_rate_limit_beside_clients(run: Run) -> None:
    """At the default of 128 MiB/s, 24 MiB take about 0.2 virtual seconds."""
    cluster, (leader, source, target) = run.cluster, run.roles()
    cluster.retire(target)
    cluster.streams.delay_s = (0.0001, 0.0001)
    run.asked = leader
    for number in range(24):
        run.put(f"missed-{number}", MIB)
    for holder in (leader, source):
        cluster.call(_keep_asking, holder.gateways[0])
    cluster.machines[target.name] = target
    assert cluster.world.wait_for(lambda: _replicas(target, leader) > 1, 30.0, step_s=0.002)

    def is_copied() -> bool:
        return _replicas(target, leader) == 25

    assert not cluster.world.wait_for(is_copied, 0.1, step_s=0.02)
    assert cluster.world.wait_for(is_copied, 0.3, step_s=0.02)


async def _keep_asking(cases: Services) -> None:
    """Run eight clients whose writes change nothing."""

    async def ask() -> None:
        for _ in range(1000):
            await cases.objects.delete(
                cases.sessions.internal(),
                ObjectRef(access_key=AccessKeyId(ACCESS_KEY), bucket=BUCKET, key="none"),
                WriteCondition(),
            )
            await asyncio.sleep(0.03)

    await asyncio.gather(*(ask() for _ in range(8)))
