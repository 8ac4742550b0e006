"""The ``resync``, ``members`` and ``stalled`` scenarios of ``bench.py``.

Nodes join, leave, catch up or stall under a fixed client load that does not saturate the machine.
Each connection alternates 4 KiB PUTs and GETs, one every ``_EVERY_S``. After a late response the
next request starts at once, so the percentiles omit no request.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, field
from itertools import count, product
from pathlib import Path
from typing import Any, Final, Protocol

from _host import StealTime, cores_awake

from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.faults.strace import injected
from tests.support.s3.load_client import Connection, ConnectionLost, Credentials

KIB: Final = 1024
MIB: Final = 1024 * KIB
_KEYS: Final = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
_EVERY_S: Final = 0.02
_LARGE_EVERY_S: Final = 0.6  # With so few 16 MiB requests, p99 is the slowest one.
_CONNECTIONS: Final = 4
_BEFORE_S: Final = 10.0
_ROUNDS: Final = 5  # A single round has too few samples for a steady result.
_MEMORY: Final = Path("/dev/shm")  # Stands in for a separate machine's disk.


class Samples(Protocol):
    """The part of ``bench.Figures`` that these scenarios need."""

    def add(self, name: str, value: float, unit: str) -> None: ...


@dataclass(slots=True)
class _Latencies:
    """One phase's latencies in seconds. ``stolen_share`` is its steal time, set at its end."""

    put: list[float] = field(default_factory=list)
    get: list[float] = field(default_factory=list)
    failed: int = 0
    retried: int = 0
    stolen_share: float = 0.0

    def p99_ms(self, method: str) -> float:
        ordered = sorted(self.put if method == "PUT" else self.get)
        return ordered[min(len(ordered) - 1, int(len(ordered) * 0.99))] * 1e3


class Foreground:
    """A client load that continues whatever happens to the cluster."""

    def __init__(
        self,
        nodes: Iterable[TestNode],
        bucket: str,
        *,
        body_bytes: int = 4 * KIB,
        every_s: float = _EVERY_S,
    ) -> None:
        self.phase = _Latencies()
        self._steal = StealTime()
        self._bucket = bucket
        self._every_s = every_s
        self._ports = [node.s3_port for node in nodes]
        self._body = os.urandom(body_bytes)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[Foreground]:
        tasks = [asyncio.create_task(self._one(n)) for n in range(_CONNECTIONS)]
        try:
            with cores_awake():
                yield self
            for task in tasks:
                if task.done():
                    task.result()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _one(self, number: int) -> None:
        client = Connection("127.0.0.1", self._ports[number % len(self._ports)], _KEYS)
        begin = time.perf_counter()
        for n in count():
            method = "PUT" if n % 2 == 0 else "GET"
            path = f"{self._bucket}/foreground/{number}/{n - n % 2}"
            phase, start = self.phase, time.perf_counter()
            await self._until_answered(client, method, path, phase)
            (phase.put if method == "PUT" else phase.get).append(time.perf_counter() - start)
            begin = max(begin + self._every_s, time.perf_counter() - 1.0)
            await asyncio.sleep(max(begin - time.perf_counter(), 0))

    async def _until_answered(
        self, client: Connection, method: str, path: str, phase: _Latencies
    ) -> None:
        """Send a request, retrying up to three times on failure as an S3 client would."""
        for attempt in range(4):
            try:
                answer = await client.request(
                    method, path, body=self._body if method == "PUT" else b""
                )
            except (ConnectionLost, TimeoutError):
                answer = None
            if answer is not None and answer.status == 200:
                assert method == "PUT" or answer.body == self._body
                return
            phase.retried += 1
            await asyncio.sleep(0.1 * 2**attempt)
        phase.failed += 1

    async def baseline_phase(self) -> _Latencies:
        """Measure the latencies of an undisturbed cluster, then begin the next phase."""
        await asyncio.sleep(1.0)
        self.begin_phase()
        await asyncio.sleep(_BEFORE_S)
        return self.begin_phase()

    def begin_phase(self) -> _Latencies:
        """Begin a new phase, and return the latencies of the previous one."""
        before, self.phase = self.phase, _Latencies()
        before.stolen_share, self._steal = self._steal.share(), StealTime()
        return before


def _compare(
    figures: Samples, name: str, before: _Latencies, during: _Latencies, *, body: str = "4 KiB"
) -> None:
    for method in ("PUT", "GET"):
        was, now = before.p99_ms(method), during.p99_ms(method)
        figures.add(f"{name}: {method} {body} p99 before", was, "ms")
        figures.add(f"{name}: {method} {body} p99 meanwhile", now, "ms")
        figures.add(f"{name}: {method} p99 meanwhile, times that before", now / was, "x")
    stolen_share = max(before.stolen_share, during.stolen_share)
    figures.add(f"{name}: time that the machine's host took", 100 * stolen_share, "%")
    figures.add(f"{name}: requests failed for good", during.failed, "")
    figures.add(f"{name}: requests tried again", during.retried, "")


async def _write(nodes: list[TestNode], path: str, *, size_bytes: int, total: int) -> None:
    body = os.urandom(size_bytes)
    numbers = iter(range(total))

    async def writer(n: int) -> None:
        client = Connection("127.0.0.1", nodes[n % len(nodes)].s3_port, _KEYS)
        for number in numbers:
            answer = await client.request("PUT", f"{path}/{number:06d}", body=body, timeout_s=120)
            assert answer.status == 200, (answer.status, answer.body[:300])
        client.close()

    await asyncio.gather(*(writer(n) for n in range(8)))


def _row(cluster: Cluster, name: str) -> dict[str, Any] | None:
    status = cluster.leader().status()
    rows = [] if status is None else status["members"]
    return next((row for row in rows if row["name"] == name), None)


def _resync_events(nodes: Iterable[TestNode], since: dict[str, int]) -> list[dict[str, Any]]:
    """Return the resync log events after the offsets in ``since``, and advance the offsets.

    Each line is read only once, because this shares the event loop with the client load.
    """
    found: list[dict[str, Any]] = []
    for node in nodes:
        with node.log_path.open("rb") as file:
            file.seek(since[node.name])
            lines = [line for line in file.read().splitlines(keepends=True) if line.endswith(b"\n")]
        since[node.name] += sum(map(len, lines))
        found += [json.loads(line) for line in lines if b'"core.resync.' in line]
    return found


async def _restart_and_resync(
    cluster: Cluster, victim: TestNode, *, is_separate: bool
) -> dict[str, Any]:
    """Start ``victim``, and return the log event of its full resync with its duration."""
    since = {node.name: node.log_path.stat().st_size for node in cluster.nodes}
    survivors = [node for node in cluster.nodes if node is not victim]
    cluster.start_node(victim)
    if is_separate:
        _set_idle_priority(victim)
    begun: float | None = None
    end = time.perf_counter() + 600
    while time.perf_counter() < end:
        entries = [
            e
            for e in _resync_events(survivors, since)
            if str(e.get("member", "")).startswith(f"{victim.name}@")
        ]
        events = {e["event"] for e in entries}
        if begun is None and "core.resync.started" in events:
            begun = time.perf_counter()
        done = [e for e in entries if e["event"] == "core.resync.done" and e["full"]]
        if begun is not None and done:
            return {**done[0], "seconds": time.perf_counter() - begun}
        await asyncio.sleep(0.02)
    raise AssertionError(f"{victim.name} is not back")


def _add_rate(figures: Samples, name: str, done: dict[str, Any], total: int) -> None:
    assert done["blobs_done"] >= total, (done, total)
    figures.add(name, done["bytes_done"] / MIB / done["seconds"], "MiB/s")
    figures.add(f"{name}: objects", done["blobs_done"] / done["seconds"], "/s")


async def _follower(cluster: Cluster) -> tuple[TestNode, list[TestNode]]:
    """Return a follower and the other nodes."""
    leader = await asyncio.to_thread(cluster.leader)
    found = next(node for node in cluster.nodes if node is not leader)
    return found, [node for node in cluster.nodes if node is not found]


async def _make_bucket(node: TestNode, path: str) -> None:
    client = Connection("127.0.0.1", node.s3_port, _KEYS)
    await client.request("PUT", path)
    client.close()


async def measure_resync(figures: Samples, directory: Path, scale: float) -> None:
    """Measure how fast a restarted node pulls the blobs that it missed, without and with clients.

    The node first shares disk and CPUs with the others, then simulates a separate machine (see
    ``measure_members``). Each round uses a new cluster under ``directory``, because earlier rounds'
    blobs would lengthen the comparison.
    """
    sizes = (
        ("16 MiB", 16 * MIB, max(4, int(64 * scale))),
        ("64 KiB", 64 * KIB, max(100, int(5000 * scale))),
    )
    for is_separate in (False, True) if _MEMORY.is_dir() else (False,):
        for (size, size_bytes, total), number in product(sizes, range(1 + _ROUNDS)):
            name = f"resync of {size} blobs{' to another machine' if is_separate else ''}"
            async with _cluster_with_node_down(directory, is_separate=is_separate) as cluster:
                *others, victim = cluster.nodes
                await _make_bucket(others[0], "/benchresync")
                await _write(others, "/benchresync/missed", size_bytes=size_bytes, total=total)
                # Flush earlier rounds' writes, so that they do not compete with the resync.
                await asyncio.to_thread(os.sync)
                if number == 0:
                    done = await _restart_and_resync(cluster, victim, is_separate=is_separate)
                    _add_rate(figures, f"{name}, no clients", done, total)
                    continue
                async with Foreground(others, "/benchresync").running() as load:
                    done = await _restart_and_resync(cluster, victim, is_separate=is_separate)
                _add_rate(figures, name, done, total)
                figures.add(f"{name}: requests failed for good", load.phase.failed, "")


@asynccontextmanager
async def _cluster_with_node_down(directory: Path, *, is_separate: bool) -> AsyncIterator[Cluster]:
    """Yield a new cluster whose last node is killed. ``is_separate`` puts its files in memory.

    The cluster's files are emptied afterwards and removed together with ``directory``.
    """
    with ExitStack() as stack:
        home = tempfile.mkdtemp(prefix="resync-", dir=directory)
        stack.callback(_empty_files, Path(home))
        own = home
        if is_separate:
            own = stack.enter_context(tempfile.TemporaryDirectory(prefix="sos-bench-", dir=_MEMORY))
        cluster = stack.enter_context(Cluster(Path(home), test_mode=False))
        *others, victim = cluster.nodes
        victim.data = Path(own) / victim.name
        await asyncio.to_thread(cluster.start)
        await asyncio.to_thread(cluster.wait_in_sync)
        await asyncio.to_thread(victim.kill)
        await asyncio.to_thread(cluster.wait_ready, others)
        yield cluster


def _empty_files(directory: Path) -> None:
    """Free the space but keep the files, because removing them would slow the next round.

    For minutes after a removal, ext4 without a journal skips each removed inode whenever it creates
    a file (``recently_deleted`` in fs/ext4/ialloc.c). That doubles the CPU time of storing a small
    blob.
    """
    for path in directory.rglob("*"):
        if path.is_file():
            os.truncate(path, 0)


async def measure_members(figures: Samples, cluster: Cluster, scale: float) -> None:
    """Repeatedly add and remove a fourth member of a cluster that has data and client load.

    The first rounds simulate a separate machine: the node has its files in memory and gets only
    idle CPU time. In the later rounds it shares disk and CPUs with the other three.
    """
    others = list(cluster.nodes)
    await _make_bucket(others[0], "/benchmembers")
    await _write(others, "/benchmembers/data", size_bytes=MIB, total=max(16, int(256 * scale)))
    await asyncio.to_thread(cluster.wait_in_sync, deadline_s=120)
    for n in range(2 * _ROUNDS):
        new = cluster.new_node(f"n{len(others) + 1 + n}", join=others)
        if n >= _ROUNDS:
            await _add_and_remove(figures, cluster, others, new, "member on the same machine")
        elif _MEMORY.is_dir():
            with tempfile.TemporaryDirectory(prefix="sos-bench-", dir=_MEMORY) as directory:
                new.data = Path(directory) / new.name
                await _add_and_remove(figures, cluster, others, new, "member", is_separate=True)
        cluster.nodes.remove(new)


async def _add_and_remove(
    figures: Samples,
    cluster: Cluster,
    others: list[TestNode],
    new: TestNode,
    label: str,
    *,
    is_separate: bool = False,
) -> None:
    async with Foreground(others, "/benchmembers").running() as load:
        before = await load.baseline_phase()
        start = time.perf_counter()
        cluster.start_node(new)
        if is_separate:
            _set_idle_priority(new)
        await _member(others[0], "add", f"{new.name}=127.0.0.1:{new.node_port}", "--wait", "120")

        def is_in_sync() -> bool:
            row = _row(cluster, new.name)
            return row is not None and bool(row["voter"]) and bool(row["in_sync"])

        await asyncio.to_thread(cluster.wait, is_in_sync, f"{new.name} is in sync", deadline_s=300)
        figures.add(f"{label} added: a voter and in sync after", time.perf_counter() - start, "s")
        _compare(figures, f"{label} added", before, load.begin_phase())
        start = time.perf_counter()
        await _member(others[0], "remove", new.name)
        figures.add(f"{label} removed after", time.perf_counter() - start, "s")
        _compare(figures, f"{label} removed", before, load.begin_phase())
    assert new.process is not None
    await asyncio.to_thread(new.process.wait, 30)
    new.process = None


def _set_idle_priority(node: TestNode) -> None:
    """Restrict a just-started node and its future child processes to idle CPU time."""
    assert node.process is not None
    os.sched_setscheduler(node.process.pid, os.SCHED_IDLE, os.sched_param(0))


async def measure_stalled(figures: Samples, cluster: Cluster) -> None:
    """Measure client latency on the other nodes while a follower's fsyncs take 200 ms longer."""
    stalled, others = await _follower(cluster)
    await _make_bucket(others[0], "/benchstalled")
    for body, body_bytes, every_s in (
        ("4 KiB", 4 * KIB, _EVERY_S),
        ("300 KB", 300_000, _EVERY_S),
        ("16 MiB", 16 * MIB, _LARGE_EVERY_S),
    ):
        load = Foreground(others, "/benchstalled", body_bytes=body_bytes, every_s=every_s)
        async with load.running():
            # Tracing itself costs CPU, so the baseline is traced too.
            async with _syncs_delayed(stalled, microseconds=1):
                before = await load.baseline_phase()
            async with _syncs_delayed(stalled, microseconds=200_000):
                load.begin_phase()
                await asyncio.sleep(_BEFORE_S)
                during = load.begin_phase()
        _compare(figures, f"stalled follower, {body}", before, during, body=body)
        await asyncio.to_thread(cluster.wait_in_sync, deadline_s=120)


@asynccontextmanager
async def _syncs_delayed(node: TestNode, *, microseconds: int) -> AsyncIterator[None]:
    """Delay every fsync of every process of ``node`` during the block."""
    with ExitStack() as stack:
        for pid in node.children().values():
            injection = injected(pid, f"fdatasync,fsync:delay_enter={microseconds}")
            await asyncio.to_thread(stack.enter_context, injection)
        try:
            yield
        finally:
            await asyncio.to_thread(stack.close)


async def _member(node: TestNode, *arguments: str) -> None:
    """Run ``sos member`` and assert that it succeeds."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "sos", "member", *arguments),
        *("--admin", f"127.0.0.1:{node.admin_port}"),
        env={**os.environ, "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    output, _ = await asyncio.wait_for(process.communicate(), 300)
    assert process.returncode == 0, output.decode(errors="replace")
