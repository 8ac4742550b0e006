"""A crowd at one node's S3 port, watched from outside: what another client notices, and what the node holds for it.

``CROWD=10000 pytest tests/hostile/test_flood.py`` is the run before a release; every kind then lives out its time.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import pytest

from sos.base.limits import CLIENT_SLOW_S_MAX, HEADERS_S_MAX, MIB
from tests.chaos.final_checks import usage
from tests.support.cluster.nodes import REPOSITORY, Cluster, TestNode
from tests.support.cluster.objects import request, until
from tests.support.s3.flood import BUCKET, CREDENTIALS, LARGE
from tests.support.s3.load_client import Connection

COUNT: Final = int(os.environ.get("CROWD", "2000"))
IS_LONG: Final = "CROWD" in os.environ
# Slow bodies and readers live three times as long as a head that never ends: only in the long run.
KINDS: Final = (
    ("idle", "slow-head", "slow-body", "slow-reader") if IS_LONG else ("idle", "slow-head")
)
SLACK_S: Final = 10.0  # a machine that other tests share
GROWN_BYTES_MAX: Final = 150 * MIB
UPLOADS_BYTES_MAX: Final = 200 * MIB
QUICK_S: Final = 0.5  # that others are served, not how fast: the figures are printed
SAMPLES: Final = 100


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestNode]:
    with Cluster(tmp_path_factory.mktemp("crowd"), count=1) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        assert request(node, "PUT", f"/{BUCKET}").status == 200
        assert request(node, "PUT", f"/{BUCKET}/small", body=b"small").status == 200
        assert request(node, "PUT", f"/{BUCKET}/{LARGE}", body=bytes(16 * MIB)).status == 200
        yield node


def _p99_s(ask: Any, seconds: float) -> float:
    """Of one call after the other, for at least so long."""
    times: list[float] = []
    end = time.monotonic() + seconds
    while len(times) < SAMPLES or time.monotonic() < end:
        start = time.monotonic()
        ask()
        times.append(time.monotonic() - start)
    return sorted(times)[int(0.99 * len(times))]


def _held(node: TestNode, process: str = "gateway-0") -> tuple[int, int]:
    """Bytes of its own in memory, and descriptors."""
    found = usage([node])[f"{node.name} {process}"]
    return found.memory_bytes, found.descriptors


@contextmanager
def _crowd(
    node: TestNode, port: int, each: int, seconds: float, *kinds: str
) -> Iterator[Callable[[], dict[str, dict[str, float]]]]:
    """All are there; the value waits until all are closed or the time is over, and tells how many and when."""
    with subprocess.Popen(
        [
            *(sys.executable, "-m", "tests.support.s3.flood", node.host, str(port)),
            *(str(each), str(seconds), *kinds),
        ],
        cwd=REPOSITORY,
        stdout=subprocess.PIPE,
        text=True,
    ) as crowd:
        assert crowd.stdout is not None
        output = crowd.stdout
        assert json.loads(output.readline()) == {"open": each * len(kinds)}
        yield lambda: json.loads(output.readline())


def _wait_let_in(node: TestNode) -> None:
    """Until the burst is over: some stand in the listener's queue for a while, others have gone again."""
    last = 0
    while (now := _held(node)[1]) > last or _waiting(node.s3_port):
        last = now
        time.sleep(0.5)


def _waiting(port: int) -> int:
    """Connections in the queue of the listener at ``port``; the kernel tells them as bytes to be read."""
    for line in Path("/proc/net/tcp").read_text().splitlines()[1:]:
        _, local, _, state, queues, *_ = line.split()
        if state == "0A" and local.endswith(f":{port:04X}"):
            return int(queues.partition(":")[2], 16)
    return 0


def test_a_slow_crowd_hinders_nobody_and_goes(node: TestNode) -> None:
    """Scenario 65; P17, P18: others' reads and the core stay quick, memory is bounded, all are closed on time."""

    def get() -> None:
        assert request(node, "GET", f"/{BUCKET}/small").body == b"small"

    def look() -> None:
        assert node.answers_admin(timeout_s=5.0)

    before = _held(node)
    usual_s, core_usual_s = _p99_s(get, 0.5), _p99_s(look, 0.3)
    lives_s = (CLIENT_SLOW_S_MAX + HEADERS_S_MAX if IS_LONG else HEADERS_S_MAX) + SLACK_S
    each = COUNT // len(KINDS)
    with _crowd(node, node.s3_port, each, lives_s, *KINDS) as wait:
        _wait_let_in(node)
        crowded_s, core_s = _p99_s(get, 2.0), _p99_s(look, 0.5)
        during = _held(node)
        told = wait()
    until(lambda: _held(node)[1] <= before[1] + 8, "all descriptors are back", 20.0)
    after = _held(node)
    figures = (
        f"{COUNT} connections: GET p99 {usual_s * 1000:.1f} -> {crowded_s * 1000:.1f} ms, core "
        f"{core_usual_s * 1000:.1f} -> {core_s * 1000:.1f} ms, RSS +{(during[0] - before[0]) // MIB} MiB, "
        f"descriptors {before[1]} -> {during[1]} -> {after[1]}, closed {told}"
    )
    sys.stdout.write(figures + "\n")

    # Who never asked may rest as long as a connection between two requests; who does not read cannot see its end.
    for kind in ("slow-head", "slow-body"):
        assert kind not in told or told[kind]["closed"] == each, figures
    assert during[1] > before[1] + COUNT // 4, figures
    assert during[0] - before[0] < GROWN_BYTES_MAX, figures
    assert crowded_s < max(QUICK_S, 2 * usual_s), figures
    assert core_s < max(QUICK_S, 2 * core_usual_s), figures


@pytest.mark.parametrize(("step", "process"), [(0, "core"), (1, "gateway-0")])
def test_strangers_at_the_ports_between_nodes(node: TestNode, step: int, process: str) -> None:
    """Scenarios 85, 86: a thousand that are silent or talk nonsense: writes go on, little is held, nothing stays."""
    before = _held(node, process)
    with _crowd(node, node.node_port + step, 500, 2.0, "idle", "garbage") as wait:
        slowest_s = _p99_s(lambda: put_ok(node), 1.0)
        held = _held(node, process)
        told = wait()
    sys.stdout.write(
        f"{process}: PUT p99 {slowest_s * 1000:.1f} ms, RSS +{(held[0] - before[0]) // 1024} KiB, {told}\n"
    )

    assert told["garbage"]["closed"] == 500
    assert held[0] - before[0] < 16 * MIB
    assert slowest_s < QUICK_S
    until(lambda: _held(node, process)[1] <= before[1] + 2, "all descriptors are back", 20.0)


def put_ok(node: TestNode) -> None:
    assert request(node, "PUT", f"/{BUCKET}/small", body=b"small").status == 200


@pytest.mark.timeout(600)  # 12 GiB in the long run
def test_many_large_uploads_take_bounded_memory(node: TestNode) -> None:
    """Scenario 45; P18: bodies stream: what a node holds for uploads grows neither with their size nor with their number."""
    count, size = (200, 64 * MIB) if IS_LONG else (10, 32 * MIB)
    gateway = node.children()["gateway-0"]
    before = _held(node)[0]
    peak = before

    async def upload(number: int) -> int:
        connection = Connection(node.host, node.s3_port, CREDENTIALS)
        try:
            answer = await connection.request(
                "PUT", f"/{BUCKET}/upload-{number}", repeat=(bytes(MIB), size // MIB), timeout_s=300
            )
        finally:
            connection.close()
        return answer.status

    async def all_at_once() -> list[int]:
        nonlocal peak
        uploads = asyncio.gather(*(upload(number) for number in range(count)))
        while not uploads.done():
            peak = max(peak, _held(node)[0])
            await asyncio.sleep(0.05)
        return await uploads

    statuses = asyncio.run(all_at_once())
    sys.stdout.write(f"{count} uploads of {size // MIB} MiB: RSS +{(peak - before) // MIB} MiB\n")

    assert set(statuses) <= {200, 503}, statuses
    assert statuses.count(200) > count // 2
    assert peak - before < UPLOADS_BYTES_MAX
    assert node.children()["gateway-0"] == gateway


def test_the_crowd_left_no_traceback(node: TestNode) -> None:
    """P21: what clients do wrong is no bug of the node."""
    assert "Traceback" not in Path(node.log_path).read_text()
