"""Faults of processes, clocks and machines: kills, pauses, starvation, wipes and power loss."""

import asyncio
import os
import resource
import shutil
import signal
import socket
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from email.utils import parsedate_to_datetime
from pathlib import Path
from time import monotonic, time
from typing import Final

from tests.support.chaos.cluster import CRASH_POINTS, ChaosCluster, FaultRecord, NotFired
from tests.support.cluster.nodes import TestNode, is_alive

_SYNC_S: Final = 60.0


@asynccontextmanager
async def killed(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Kill every process of a node with SIGKILL."""
    async with bed.claimed(record.fault.target) as node:
        await bed.kill(node)
        record.hit(node.name)
        try:
            yield
        finally:
            await bed.restart(node)


@asynccontextmanager
async def all_killed(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Kill all nodes with SIGKILL and restart them together."""
    async with bed.claimed_many("any", len(bed.nodes)) as nodes:
        for node in nodes:
            await bed.kill(node)
            record.hit(node.name)
        record.removed_s = monotonic()
        await bed.restart(*nodes)
        yield


@asynccontextmanager
async def core_killed(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Kill only the core. The gateways must stop serving from their view, and the node must
    exit.
    """
    async with bed.claimed(record.fault.target) as node:
        os.kill(_child(node, "core"), signal.SIGKILL)
        await bed.wait_ended(node, 10.0)
        record.hit(node.name)
        try:
            yield
        finally:
            await bed.restart(node)


@asynccontextmanager
async def gateway_killed(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Kill a gateway. The supervisor must replace it, and the core must keep running."""
    async with bed.claimed(record.fault.target) as node:
        core, gateway = _child(node, "core"), _child(node, "gateway-0")
        os.kill(gateway, signal.SIGKILL)
        record.hit(node.name)

        async def is_back() -> bool:
            return node.children().get("gateway-0", gateway) != gateway

        await bed.until(is_back, f"{node.name} has a gateway again", 10.0)
        if node.children().get("core") != core:
            bed.problems.append(f"stop: the core of {node.name} exited with its gateway")
        yield


def _child(node: TestNode, name: str) -> int:
    pid = node.children().get(name)
    if pid is None:
        raise NotFired(f"{node.name} has no {name} now")
    return pid


# --- pauses and starvation ------------------------------------------------------------------------
@asynccontextmanager
async def paused(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Pause every process of a node with SIGSTOP."""
    async with bed.claimed(record.fault.target) as node:
        assert node.process is not None
        async with _stopped(record, node, [node.process.pid, *node.children().values()]):
            yield


@asynccontextmanager
async def core_paused(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Pause only the core, while its gateways keep running."""
    async with (
        bed.claimed(record.fault.target) as node,
        _stopped(record, node, [_child(node, "core")]),
    ):
        yield


@asynccontextmanager
async def gateway_paused(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Pause only a gateway, while its core keeps running."""
    async with (
        bed.claimed(record.fault.target) as node,
        _stopped(record, node, [_child(node, "gateway-0")]),
    ):
        yield


@asynccontextmanager
async def _stopped(record: FaultRecord, node: TestNode, pids: list[int]) -> AsyncIterator[None]:
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        yield
        if all(_is_stopped(pid) for pid in pids):
            record.hit(node.name)
    finally:
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)


def _is_stopped(pid: int) -> bool:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"


@asynccontextmanager
async def throttled(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Let a node run for 10 ms of every 100 ms, as a CPU quota of 10% would."""
    async with bed.claimed(record.fault.target) as node:
        pids = list(node.children().values())

        async def starve() -> None:
            while True:
                for number, pause_s in ((signal.SIGSTOP, 0.09), (signal.SIGCONT, 0.01)):
                    for pid in pids:
                        with suppress(ProcessLookupError):
                            os.kill(pid, number)
                    await asyncio.sleep(pause_s)
                record.hit(node.name)

        task = asyncio.create_task(starve())
        try:
            yield
        finally:
            await _cancelled(task)
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGCONT)


async def _cancelled(task: asyncio.Task[None]) -> None:
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


@asynccontextmanager
async def out_of_descriptors(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Exhaust the file descriptors of a gateway, and open new connections to it."""
    async with bed.claimed(record.fault.target) as node:
        gateway = _child(node, "gateway-0")
        before = resource.prlimit(gateway, resource.RLIMIT_NOFILE)
        used = len(os.listdir(f"/proc/{gateway}/fd"))
        clients: list[socket.socket] = []
        with ExitStack() as stack:
            try:
                resource.prlimit(gateway, resource.RLIMIT_NOFILE, (used + 2, before[1]))
                for _ in range(16):
                    client = stack.enter_context(socket.socket())
                    client.setblocking(False)
                    with suppress(BlockingIOError):
                        client.connect((node.host, node.s3_port))
                    clients.append(client)
                yield
                if count := sum(map(was_dropped, clients)):
                    record.hit(node.name, count)
            finally:
                with suppress(ProcessLookupError):
                    resource.prlimit(gateway, resource.RLIMIT_NOFILE, before)


def was_dropped(client: socket.socket) -> bool:
    """Return whether the gateway closed the connection without a response.

    A gateway does that only when it is out of descriptors. Otherwise it accepts the connection or
    sends an error.
    """
    try:
        return client.recv(1) == b""
    except BlockingIOError:
        return False
    except ConnectionError:
        return True


# --- stops and restarts ---------------------------------------------------------------------------
@asynccontextmanager
async def stopped(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Stop a node with SIGTERM, and restart it.

    The node transfers its leadership, completes the requests in flight and exits with 0.
    """
    async with bed.claimed(record.fault.target) as node:
        await _stop(bed, record, node)
        try:
            yield
        finally:
            await bed.restart(node)


async def _stop(bed: ChaosCluster, record: FaultRecord, node: TestNode) -> None:
    assert node.process is not None
    node.process.terminate()
    code = await bed.wait_ended(node, 30.0)
    record.hit(node.name)
    if code != 0:
        bed.problems.append(f"stop: {node.name} exited with {code} on SIGTERM\n{node.log_alarms()}")


@asynccontextmanager
async def rolled(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Restart the nodes one at a time, as in a rolling upgrade."""
    for name in bed.names:
        async with bed.claimed(name) as node:
            await _stop(bed, record, node)
            await bed.restart(node)
    yield


@asynccontextmanager
async def crashed_at_a_point(
    bed: ChaosCluster, record: FaultRecord, points: Sequence[str] = tuple(CRASH_POINTS)
) -> AsyncIterator[None]:
    """Kill the first process that reaches a random failpoint on the write path."""
    point = record.random.choice(points)
    async with bed.claimed(record.fault.target) as node:
        before = node.children()
        trigger = bed.failpoint_file(node, point)
        trigger.touch()
        try:

            async def has_crashed() -> bool:
                return not all(is_alive(pid) for pid in before.values())

            try:
                await bed.until(has_crashed, f"{point} is reached", 8.0)
            except AssertionError as error:
                raise NotFired(str(error)) from error
        finally:
            trigger.unlink()
        record.hit(node.name)
        record.notes.append(point)
        record.scenarios = CRASH_POINTS.get(point, ())
        if not is_alive(before["core"]):
            await bed.wait_ended(node, 10.0)
        try:
            yield
        finally:
            if node.process is None:
                await bed.restart(node)


# --- clocks ---------------------------------------------------------------------------------------
@asynccontextmanager
async def clock_jumped(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Shift the wall clock of a node by ten minutes.

    Signatures tolerate that skew, so clients must see no effect.
    """
    async with bed.claimed(record.fault.target) as node:
        file = bed.clock_file(node)
        offset_s = record.random.choice((-600.0, 600.0))
        _write(file, str(offset_s))
        try:
            yield
            if abs(await asyncio.to_thread(_clock_error_s, node) - offset_s) < 30.0:
                record.hit(node.name)
        finally:
            _write(file, "0")


def _write(file: Path, text: str) -> None:
    new = file.with_suffix(".new")
    new.write_text(text)
    new.rename(file)


def _clock_error_s(node: TestNode) -> float:
    """Return the offset of the Date header that the node sends to clients."""
    with socket.create_connection((node.host, node.s3_port), timeout=5.0) as connection:
        connection.sendall(b"GET / HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n")
        head = b""
        while piece := connection.recv(4096):
            head += piece
    for line in head.decode("latin-1").split("\r\n"):
        if line.lower().startswith("date:"):
            return parsedate_to_datetime(line[5:].strip()).timestamp() - time()
    raise NotFired("the node sent no Date header")


@asynccontextmanager
async def monotonic_clock_shifted(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Restart a node with its monotonic clock shifted by a day, as a reboot would shift it."""
    async with bed.claimed(record.fault.target) as node:
        usual = node.prefix
        await bed.kill(node)
        node.prefix = (*usual, "unshare", "--time", "--monotonic", "86400")
        await bed.restart(node)
        record.hit(node.name)
        try:
            yield
        finally:
            node.prefix = usual


# --- data loss and power loss ---------------------------------------------------------------------
@asynccontextmanager
async def wiped(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Delete all files of a node while all members are in sync. The node must rejoin by itself."""
    async with bed.losing_data, bed.claimed(record.fault.target) as node:
        await bed.wait_in_sync(_SYNC_S)
        await bed.kill(node)
        empty_directory(node)
        record.hit(node.name)
        await bed.restart(node)
        yield
        await bed.wait_in_sync(_SYNC_S)


def empty_directory(node: TestNode) -> None:
    for entry in node.data.iterdir():
        shutil.rmtree(entry) if entry.is_dir() else entry.unlink()
    # A power cut would otherwise bring some files back, and a node refuses such a directory.
    descriptor = os.open(node.data, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


@asynccontextmanager
async def wipe_then_power_loss(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Delete all files of a node, then repeatedly cut its power while it rejoins."""
    async with bed.losing_data, bed.claimed(record.fault.target) as node:
        await bed.wait_in_sync(_SYNC_S)
        await bed.kill(node)
        empty_directory(node)
        bed.cluster.start_node(node)
        await _lose_power_again(bed, record, node)
        yield
        await bed.wait_in_sync(_SYNC_S)


@asynccontextmanager
async def repeated_power_loss(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Cut the power of one machine, and cut it repeatedly during start-up."""
    async with bed.claimed(record.fault.target) as node:
        await _lose_power_again(bed, record, node)
        yield


async def _lose_power_again(bed: ChaosCluster, record: FaultRecord, node: TestNode) -> None:
    draw = record.random
    for _ in range(draw.randint(2, 4)):
        await asyncio.sleep(draw.uniform(0.1, 3.0))
        if node.process is not None and node.process.poll() is not None:
            code = node.process.returncode
            bed.problems.append(
                f"stop: {node.name} exited with {code} after a power cut\n{node.log_alarms()}"
            )
        await _cut_power(bed, record, [node])
        await bed.restore_volumes(node)
        bed.cluster.start_node(node)
    await bed.wait_ready([node])


@asynccontextmanager
async def power_loss(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Cut the power of one machine, which loses its unsynced writes."""
    async with bed.claimed(record.fault.target) as node:
        await _cut_power(bed, record, [node])
        try:
            yield
        finally:
            await _restore_power(bed, record, [node])


@asynccontextmanager
async def blackout(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Cut the power of all machines at once."""
    async with bed.claimed_many("any", len(bed.nodes)) as nodes:
        await _cut_power(bed, record, nodes)
        await _restore_power(bed, record, nodes)
        yield


async def _cut_power(bed: ChaosCluster, record: FaultRecord, nodes: list[TestNode]) -> None:
    for node in nodes:
        for volume in bed.volumes_of(node):
            volume.cut_power()
        record.hit(node.name)
    for node in nodes:
        await bed.kill(node)


async def _restore_power(bed: ChaosCluster, record: FaultRecord, nodes: list[TestNode]) -> None:
    for node in nodes:
        await bed.restore_volumes(node)
    record.removed_s = monotonic()
    await bed.restart(*nodes)
