"""Connection floods against a real node: the latency of other clients and the node's memory.

``CROWD=10000 pytest tests/hostile/test_flood.py`` uses more connections and larger uploads.
"""

import asyncio
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

from sos.base.limits import CLIENT_SLOW_S_MAX, HEADERS_S_MAX, MIB
from tests.support.chaos.final_checks import usage
from tests.support.cluster.nodes import REPOSITORY, Cluster, TestNode
from tests.support.cluster.objects import request, until
from tests.support.s3.flood import BUCKET, CREDENTIALS, LARGE
from tests.support.s3.latency import TailLatency
from tests.support.s3.load_client import Connection

COUNT: Final = int(os.environ.get("CROWD", "2000"))
IS_LONG: Final = "CROWD" in os.environ
SLACK_S: Final = 10.0  # Other tests share the machine.
GROWN_BYTES_MAX: Final = 150 * MIB
UPLOADS_BYTES_MAX: Final = 200 * MIB


def _serve(directory: Path) -> Iterator[TestNode]:
    with Cluster(directory, count=1) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        assert request(node, "PUT", f"/{BUCKET}").status == 200
        _put(node)
        assert request(node, "PUT", f"/{BUCKET}/{LARGE}", body=bytes(16 * MIB)).status == 200
        yield node
        assert "Traceback" not in Path(node.log_path).read_text(), "P21"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestNode]:
    yield from _serve(tmp_path_factory.mktemp("flood"))


@pytest.fixture(scope="module")
def baseline(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestNode]:
    """A node that shares the machine with ``node``, and is not flooded."""
    yield from _serve(tmp_path_factory.mktemp("baseline"))


def _get(node: TestNode) -> None:
    assert request(node, "GET", f"/{BUCKET}/small").body == b"small"


def _put(node: TestNode) -> None:
    assert request(node, "PUT", f"/{BUCKET}/small", body=b"small").status == 200


def _probe_core(node: TestNode) -> None:
    assert node.answers_admin(timeout_s=5.0)


def _resources(node: TestNode, process: str = "gateway-0") -> tuple[int, int]:
    """Return the process's private memory in bytes and its number of file descriptors."""
    found = usage([node])[f"{node.name} {process}"]
    return found.memory_bytes, found.descriptors


@contextmanager
def _flood(
    node: TestNode, port: int, each: int, seconds: float, *kinds: str
) -> Iterator[Callable[[], dict[str, dict[str, float]]]]:
    """Open the flood's connections, and yield a function that waits for the result.

    The function returns once all connections are closed or the time is up. It reports how many were
    closed, and when.
    """
    with subprocess.Popen(
        [
            *(sys.executable, "-m", "tests.support.s3.flood", node.host, str(port)),
            *(str(each), str(seconds), *kinds),
        ],
        cwd=REPOSITORY,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as flood:
        assert flood.stdout is not None
        output = flood.stdout
        assert json.loads(output.readline()) == {"open": each * len(kinds)}
        if port == node.s3_port:
            _wait_accepted(node)  # The node's timeouts start only then.
        flood.stdin.close()
        yield lambda: json.loads(output.readline())


def _wait_accepted(node: TestNode) -> None:
    """Wait until the listen queue is empty and the number of descriptors stops growing."""
    last = 0
    while (now := _resources(node)[1]) > last or _listen_queue_length(node.s3_port):
        last = now
        time.sleep(0.5)
    _get(node)  # This request queues behind the flood's first requests.


def _listen_queue_length(port: int) -> int:
    """Return the length of the listen queue at ``port``, which the kernel reports as rx_queue."""
    for line in Path("/proc/net/tcp").read_text().splitlines()[1:]:
        _, local, _, state, queues, *_ = line.split()
        if state == "0A" and local.endswith(f":{port:04X}"):
            return int(queues.partition(":")[2], 16)
    return 0


@pytest.mark.parametrize(
    ("kinds", "timeout_s"),
    [
        pytest.param(("idle", "slow-head"), HEADERS_S_MAX, id="heads"),
        pytest.param(
            ("idle", "slow-head", "slow-body", "slow-reader"),
            CLIENT_SLOW_S_MAX + HEADERS_S_MAX,
            id="bodies",
            marks=pytest.mark.long,
        ),
    ],
)
def test_slow_flood_blocks_no_client_and_times_out(node, baseline, kinds, timeout_s) -> None:
    """P17, P18: reads and the core stay fast, memory is bounded, and slow clients time out."""
    gets, probes = TailLatency(_get, node, baseline), TailLatency(_probe_core, node, baseline)
    before = _resources(node)
    each = COUNT // len(kinds)
    with _flood(node, node.s3_port, each, timeout_s + SLACK_S, *kinds) as wait:
        gets.measure(3.0)
        probes.measure(2.0)
        during = _resources(node)
        report = wait()
    until(lambda: _resources(node)[1] <= before[1] + 8, "all descriptors are released", 20.0)
    after = _resources(node)
    figures = (
        f"{COUNT} connections: GET {gets}, core {probes}, "
        f"RSS +{(during[0] - before[0]) // MIB} MiB, "
        f"descriptors {before[1]} -> {during[1]} -> {after[1]}, closed {report}"
    )
    sys.stdout.write(figures + "\n")

    # Two kinds are not checked: an idle connection gets the longer keep-alive timeout, and a client
    # that does not read cannot see the close.
    for kind in ("slow-head", "slow-body"):
        assert kind not in report or report[kind]["closed"] == each, figures
    assert during[1] > before[1] + COUNT // 4, figures
    assert during[0] - before[0] < GROWN_BYTES_MAX, figures
    assert gets.is_bounded(), figures
    assert probes.is_bounded(), figures


@pytest.mark.parametrize(("step", "process"), [(0, "core"), (1, "gateway-0")])
def test_unauthenticated_flood_on_the_peer_ports(node, baseline, step, process) -> None:
    """1,000 connections are idle or send garbage: writes continue, and nothing leaks."""
    puts = TailLatency(_put, node, baseline)
    before = _resources(node, process)
    with _flood(node, node.node_port + step, 500, 60.0, "idle", "garbage") as wait:
        puts.measure(1.0)
        held = _resources(node, process)  # The idle connections have not timed out yet.
        puts.measure(1.0)
        report = wait()
    sys.stdout.write(f"{process}: PUT {puts}, RSS +{(held[0] - before[0]) // 1024} KiB, {report}\n")

    assert report["garbage"]["closed"] == report["idle"]["closed"] == 500
    assert held[0] - before[0] < 16 * MIB
    assert puts.is_bounded(), f"P17: PUT {puts}"
    until(
        lambda: _resources(node, process)[1] <= before[1] + 2, "all descriptors are released", 20.0
    )


@pytest.mark.timeout(600)  # The long run uploads 12 GiB.
def test_many_large_uploads_take_bounded_memory(node: TestNode) -> None:
    """P18: bodies are streamed, so memory grows with neither their size nor their number."""
    count, size = (200, 64 * MIB) if IS_LONG else (10, 32 * MIB)
    gateway = node.children()["gateway-0"]
    before = _resources(node)[0]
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
            peak = max(peak, _resources(node)[0])
            await asyncio.sleep(0.05)
        return await uploads

    statuses = asyncio.run(all_at_once())
    sys.stdout.write(f"{count} uploads of {size // MIB} MiB: RSS +{(peak - before) // MIB} MiB\n")

    assert set(statuses) <= {200, 503}, statuses
    assert statuses.count(200) > count // 2
    assert peak - before < UPLOADS_BYTES_MAX
    assert node.children()["gateway-0"] == gateway


def test_floods_log_no_traceback(node: TestNode) -> None:
    """P21: a misbehaving client is not logged as a bug in the node."""
    with _flood(
        node, node.s3_port, 10, 0.5, "garbage", "slow-head", "slow-body", "slow-reader"
    ) as wait:
        wait()
    _put(node)
    assert "Traceback" not in Path(node.log_path).read_text()
