"""Work on another member or in a child process may take any time, as long as it advances."""

import asyncio
import sys
import threading
import time
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from sos.base.errors import Unavailable
from sos.base.timing.clock import SystemClock, SystemIds
from sos.blob.rate_limit import unthrottled
from sos.blob.rpc import client, exchange
from sos.blob.rpc.errors import PeerUnreachable
from sos.catalog.integrity import scan
from sos.host.gateway_locks import GatewayLocks
from sos.host.storage.disk import SystemDisk
from sos.workers.resync.snapshot_transfer import SnapshotFetcher, SnapshotServer
from tests.support.cluster.blob_nodes import blob, run


@pytest.fixture(autouse=True)
def frequent_reports(monkeypatch):
    monkeypatch.setattr(exchange, "_PROGRESS_S", 0.01)
    monkeypatch.setattr(scan, "_POLL_S", 0.01)


def delay_listings(monkeypatch, wait):
    listing = SystemDisk.listing

    def delayed(disk, path):
        wait()
        return listing(disk, path)

    monkeypatch.setattr(SystemDisk, "listing", delayed)


def test_slow_listing_outlasts_its_deadline(tmp_path, monkeypatch):
    monkeypatch.setattr(client, "_LISTING_S_MAX", 4)

    async def test(nodes):
        asking, slow = nodes
        await slow.put(blob(1), b"x")
        await asking.peers.inventory(slow.address, None, 9, comparison="syncs the directory")
        delay_listings(monkeypatch, lambda: time.sleep(5 / 256))
        assert await asking.peers.inventory(slow.address, None, 9, comparison="1") == [blob(1)]

    run(tmp_path, 2, test)


def test_hung_listing_times_out(tmp_path, monkeypatch):
    monkeypatch.setattr(client, "_LISTING_S_MAX", 0.2)
    released = threading.Event()

    async def test(nodes):
        delay_listings(monkeypatch, lambda: released.wait(60))
        try:
            with pytest.raises(PeerUnreachable, match="no answer in time"):
                await nodes[0].peers.inventory(nodes[1].address, None, 9, comparison="1")
        finally:
            released.set()

    run(tmp_path, 2, test)


def test_member_sees_the_source_write_its_catalog(tmp_path):
    reports = []

    def write_until_seen(path):
        with path.open("xb", buffering=0) as file:
            while reports[-1].steps < 3 and file.tell() < 3000:
                file.write(b"x")
                time.sleep(0.01)

    async def test(nodes):
        SnapshotServer(
            tmp_path,
            floor_bytes=0,
            reader=Mock(live_bytes=lambda: 0, copy_snapshot=write_until_seen),
            clock=SystemClock(),
            throttle=unthrottled,
            siblings=GatewayLocks(),
            repair_inline_bodies=AsyncMock(),
            on_fatal=Mock(),
        ).serve(nodes[1].server)
        await SnapshotFetcher(
            tmp_path,
            floor_bytes=0,
            members=Mock(of=lambda _: [nodes[1].address]),
            peers=nodes[0].peers,
            ids=SystemIds(),
            verify=AsyncMock(),
            on_fatal=Mock(),
        ).fetch(nodes[1].address.node, reports.append)

    run(tmp_path, 2, test)
    assert reports[:4] == [(0, 0, step) for step in range(4)]
    assert reports[-1].bytes_done == reports[-1].bytes_total > 0


def check_with(monkeypatch, script, path, on_progress):
    command = [sys.executable, "-c", f"import os, time\n{script}"]
    monkeypatch.setattr(scan, "child_command", lambda *_: command)
    asyncio.run(scan.scan_copy(path, on_progress))


def test_catalog_check_may_take_hours(tmp_path, monkeypatch):
    done = tmp_path / "done"
    hours = []
    monkeypatch.setattr(scan, "time", SimpleNamespace(monotonic=lambda: 3600 * len(hours)))

    def pass_an_hour():
        hours.append(None)
        if len(hours) == 5:
            done.touch()

    script = f"while not os.path.exists({str(done)!r}): os.write(1, bytes(1)); time.sleep(0.01)"
    check_with(monkeypatch, script, tmp_path, pass_an_hour)
    assert len(hours) >= 5


def test_hung_catalog_check_is_inconclusive(tmp_path, monkeypatch):
    monkeypatch.setattr(scan, "STALL_S_MAX", 0.1)
    with pytest.raises(Unavailable, match="has stalled"):
        check_with(monkeypatch, "time.sleep(60)", tmp_path, Mock())
