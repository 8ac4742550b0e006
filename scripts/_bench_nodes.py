"""Scenarios of `bench.py` in which nodes come, go, catch up and stall while clients go on: `resync`, `members`, `stalled`.

The foreground is paced, for it stands for clients and not for the limit of the machine: each of its connections sends a
request every ``_EVERY_S``, PUT and GET of 4 KiB in turn, and waits for the answer. A request that is late begins the next
one at once, so none is left out of the percentiles.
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
_LARGE_EVERY_S: Final = 0.6  # 16 MiB: so few that p99 is the slowest one
_CONNECTIONS: Final = 4
_BEFORE_S: Final = 10.0
_ROUNDS: Final = 5  # one return, or one newcomer, has too few requests for a steady p99
_MEMORY: Final = Path("/dev/shm")  # a disk that nobody else syncs


class Samples(Protocol):
    """What is needed of ``bench.Figures``."""

    def add(self, name: str, value: float, unit: str) -> None: ...


@dataclass(slots=True)
class _Latencies:
    """Of one phase, in seconds. ``stolen_share``: how much of it the machine's host took; known at its end."""

    put: list[float] = field(default_factory=list)
    get: list[float] = field(default_factory=list)
    failed: int = 0
    retried: int = 0
    stolen_share: float = 0.0

    def p99_ms(self, method: str) -> float:
        ordered = sorted(self.put if method == "PUT" else self.get)
        return ordered[min(len(ordered) - 1, int(len(ordered) * 0.99))] * 1e3


class Foreground:
    """Clients that go on whatever the cluster does."""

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
        """As an S3 client's ordinary retry: a lost connection or a 5xx is tried again, at most three times."""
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

    async def calm_phase(self) -> _Latencies:
        """What clients see while nothing happens, and the beginning of what comes next."""
        await asyncio.sleep(1.0)
        self.begin_phase()
        await asyncio.sleep(_BEFORE_S)
        return self.begin_phase()

    def begin_phase(self) -> _Latencies:
        """What follows is counted apart; the figures of what was before."""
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


def _jobs(nodes: Iterable[TestNode], since: dict[str, int]) -> list[dict[str, Any]]:
    """Log entries of ended and begun resyncs, as the leaders wrote them after the offsets ``since``, which move on.

    Each line is read once: this runs in the loop of the clients whose waits are measured.
    """
    found: list[dict[str, Any]] = []
    for node in nodes:
        with node.log_path.open("rb") as file:
            file.seek(since[node.name])
            lines = [line for line in file.read().splitlines(keepends=True) if line.endswith(b"\n")]
        since[node.name] += sum(map(len, lines))
        found += [json.loads(line) for line in lines if b'"core.resync.' in line]
    return found


async def _back(
    cluster: Cluster, victim: TestNode, load: Foreground, *, is_apart: bool
) -> tuple[dict[str, Any], _Latencies]:
    """Start a node; the ended full resync with its seconds, and the foreground's latencies while it ran."""
    since = {node.name: node.log_path.stat().st_size for node in cluster.nodes}
    survivors = [node for node in cluster.nodes if node is not victim]
    cluster.start_node(victim)
    if is_apart:
        _yield_to_others(victim)
    begun: float | None = None
    end = time.perf_counter() + 600
    while time.perf_counter() < end:
        entries = [
            e
            for e in _jobs(survivors, since)
            if str(e.get("member", "")).startswith(f"{victim.name}@")
        ]
        events = {e["event"] for e in entries}
        if begun is None and "core.resync.started" in events:
            begun = time.perf_counter()
            load.begin_phase()
        done = [e for e in entries if e["event"] == "core.resync.done" and e["full"]]
        if begun is not None and done:
            return {**done[0], "seconds": time.perf_counter() - begun}, load.begin_phase()
        await asyncio.sleep(0.02)
    raise AssertionError(f"{victim.name} is not back")


def _add_rate(figures: Samples, name: str, done: dict[str, Any], total: int) -> None:
    assert done["blobs_done"] >= total, (done, total)
    figures.add(name, done["bytes_done"] / MIB / done["seconds"], "MiB/s")
    figures.add(f"{name}: objects", done["blobs_done"] / done["seconds"], "/s")


async def _follower(cluster: Cluster) -> tuple[TestNode, list[TestNode]]:
    """One that does not lead, and the others."""
    leader = await asyncio.to_thread(cluster.leader)
    found = next(node for node in cluster.nodes if node is not leader)
    return found, [node for node in cluster.nodes if node is not found]


async def _make_bucket(node: TestNode, path: str) -> None:
    client = Connection("127.0.0.1", node.s3_port, _KEYS)
    await client.request("PUT", path)
    client.close()


async def measure_resync(figures: Samples, directory: Path, scale: float) -> None:
    """A node is away while blobs are written, and gets them: how fast, and what clients notice; a few times.

    First on the disk and the processors of the other two, then as on a machine of its own (see ``measure_members``).
    Each time in a new cluster below ``directory``: the blobs of earlier rounds would be compared, too. Clients are held
    against the time before the return, so what the third node does for them counts as a cost of the copies; and against
    the time after it, where it does not.
    """
    sizes = (
        ("16 MiB", 16 * MIB, max(4, int(64 * scale))),
        ("64 KiB", 64 * KIB, max(100, int(5000 * scale))),
    )
    for is_apart in (False, True) if _MEMORY.is_dir() else (False,):
        for (size, size_bytes, total), number in product(sizes, range(1 + _ROUNDS)):
            name = f"resync of {size} blobs{' to another machine' if is_apart else ''}"
            async with _one_away(directory, is_apart=is_apart) as cluster:
                *others, victim = cluster.nodes
                await _make_bucket(others[0], "/benchresync")
                await _write(others, "/benchresync/missed", size_bytes=size_bytes, total=total)
                # What earlier rounds left to write must not pass for calm: it would flatter the copies.
                await asyncio.to_thread(os.sync)
                load = Foreground(others, "/benchresync")
                if number == 0:
                    done, _ = await _back(cluster, victim, load, is_apart=is_apart)
                    _add_rate(figures, f"{name}, no clients", done, total)
                    continue
                async with load.running():
                    before = await load.calm_phase()
                    done, during = await _back(cluster, victim, load, is_apart=is_apart)
                    await asyncio.to_thread(os.sync)
                    after = await load.calm_phase()
                _add_rate(figures, name, done, total)
                _compare(figures, name, before, during)
                for method in ("PUT", "GET"):
                    times = during.p99_ms(method) / after.p99_ms(method)
                    figures.add(f"{name}: {method} p99 meanwhile, times that after", times, "x")


@asynccontextmanager
async def _one_away(directory: Path, *, is_apart: bool) -> AsyncIterator[Cluster]:
    """A new cluster whose last node was killed; ``is_apart``: that one has its files in memory.

    Its files on the disk stay, empty, until ``directory`` goes.
    """
    with ExitStack() as stack:
        home = tempfile.mkdtemp(prefix="resync-", dir=directory)
        stack.callback(_empty_files, Path(home))
        own = home
        if is_apart:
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
    """Give the space back, and keep the names: the next round would pay for the removal of this one's.

    For minutes, ext4 without a journal steps over each removed inode whenever it makes a file (``recently_deleted`` in
    fs/ext4/ialloc.c); that doubled the processor time of storing a small blob.
    """
    for path in directory.rglob("*"):
        if path.is_file():
            os.truncate(path, 0)


async def measure_members(figures: Samples, cluster: Cluster, scale: float) -> None:
    """A fourth node joins a cluster that holds data while clients go on, and leaves again; a few times.

    First as one would add it, on a machine of its own: its files in memory, and only the processor time that the others
    leave. Then on the disk and the processors of the other three, where it also costs them what it does for itself.
    """
    others = list(cluster.nodes)
    await _make_bucket(others[0], "/benchmembers")
    await _write(others, "/benchmembers/data", size_bytes=MIB, total=max(16, int(256 * scale)))
    await asyncio.to_thread(cluster.wait_in_sync, deadline_s=120)
    for n in range(2 * _ROUNDS):
        new = cluster.new_node(f"n{len(others) + 1 + n}", join=others)
        if n >= _ROUNDS:
            await _come_and_go(figures, cluster, others, new, "member on the same machine")
        elif _MEMORY.is_dir():
            with tempfile.TemporaryDirectory(prefix="sos-bench-", dir=_MEMORY) as directory:
                new.data = Path(directory) / new.name
                await _come_and_go(figures, cluster, others, new, "member", is_apart=True)
        cluster.nodes.remove(new)


async def _come_and_go(
    figures: Samples,
    cluster: Cluster,
    others: list[TestNode],
    new: TestNode,
    who: str,
    *,
    is_apart: bool = False,
) -> None:
    async with Foreground(others, "/benchmembers").running() as load:
        before = await load.calm_phase()
        start = time.perf_counter()
        cluster.start_node(new)
        if is_apart:
            _yield_to_others(new)
        await _member(others[0], "add", f"{new.name}=127.0.0.1:{new.node_port}", "--wait", "120")

        def is_whole() -> bool:
            row = _row(cluster, new.name)
            return row is not None and bool(row["voter"]) and bool(row["in_sync"])

        await asyncio.to_thread(cluster.wait, is_whole, f"{new.name} is in sync", deadline_s=300)
        figures.add(f"{who} added: a voter and in sync after", time.perf_counter() - start, "s")
        _compare(figures, f"{who} added", before, load.begin_phase())
        start = time.perf_counter()
        await _member(others[0], "remove", new.name)
        figures.add(f"{who} removed after", time.perf_counter() - start, "s")
        _compare(figures, f"{who} removed", before, load.begin_phase())
    assert new.process is not None
    await asyncio.to_thread(new.process.wait, 30)
    new.process = None


def _yield_to_others(node: TestNode) -> None:
    """Give a node that just began, and all processes that it makes, the processor time that nobody else wants."""
    assert node.process is not None
    os.sched_setscheduler(node.process.pid, os.SCHED_IDLE, os.sched_param(0))


async def measure_stalled(figures: Samples, cluster: Cluster) -> None:
    """The disk of a follower takes 200 ms longer for each sync: what clients of the other nodes notice."""
    stalled, others = await _follower(cluster)
    await _make_bucket(others[0], "/benchstalled")
    for body, body_bytes, every_s in (
        ("4 KiB", 4 * KIB, _EVERY_S),
        ("300 KB", 300_000, _EVERY_S),
        ("16 MiB", 16 * MIB, _LARGE_EVERY_S),
    ):
        load = Foreground(others, "/benchstalled", body_bytes=body_bytes, every_s=every_s)
        async with load.running():
            # The tracer stops the node at each system call and takes a core for that: so it does before, too.
            async with _syncs_delayed(stalled, microseconds=1):
                before = await load.calm_phase()
            async with _syncs_delayed(stalled, microseconds=200_000):
                load.begin_phase()
                await asyncio.sleep(_BEFORE_S)
                during = load.begin_phase()
        _compare(figures, f"stalled follower, {body}", before, during, body=body)
        await asyncio.to_thread(cluster.wait_in_sync, deadline_s=120)


@asynccontextmanager
async def _syncs_delayed(node: TestNode, *, microseconds: int) -> AsyncIterator[None]:
    """Every sync of every process of ``node`` takes so much longer meanwhile."""
    with ExitStack() as stack:
        for pid in node.children().values():
            injection = injected(pid, f"fdatasync,fsync:delay_enter={microseconds}")
            await asyncio.to_thread(stack.enter_context, injection)
        try:
            yield
        finally:
            await asyncio.to_thread(stack.close)


async def _member(node: TestNode, *arguments: str) -> None:
    """`sos member ...` to its end."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "sos", "member", *arguments),
        *("--admin", f"127.0.0.1:{node.admin_port}"),
        env={**os.environ, "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    told, _ = await asyncio.wait_for(process.communicate(), 300)
    assert process.returncode == 0, told.decode(errors="replace")
