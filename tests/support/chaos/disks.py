"""Disk faults for running nodes: slow, full, failing, read-only and corrupt disks."""

import asyncio
import errno
import os
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

from sos.base.errors import EXIT_DISK
from tests.support.chaos.cluster import ChaosCluster, FaultRecord, NotFired
from tests.support.chaos.final_checks import replica_files
from tests.support.cluster.nodes import TestNode
from tests.support.faults import tmpfs
from tests.support.faults.strace import Injection, injected

_SYNC_S: Final = 60.0
_CORRUPT_MAX: Final = 5


@asynccontextmanager
async def _syscall_faults(
    record: FaultRecord, node: TestNode, *rules: tuple[str, str]
) -> AsyncIterator[list[Injection]]:
    """Inject system call faults into a node. Each pair is a process and a ``strace`` rule."""
    children = node.children()
    with ExitStack() as stack:
        running: list[Injection] = []
        for name, rule in rules:
            if name not in children:
                raise NotFired(f"{node.name} has no {name} now")
            try:
                running.append(
                    await asyncio.to_thread(stack.enter_context, injected(children[name], rule))
                )
            except AssertionError as error:
                raise NotFired(str(error)) from error
        yield running
        hits = sum(injection.hits() for injection in running)
        if hits:
            record.hit(node.name, hits)


@asynccontextmanager
async def slow(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Delay every sync by 200 ms."""
    rule = "fdatasync,fsync:delay_enter=200000"
    async with (
        bed.claimed(record.fault.target) as node,
        _syscall_faults(record, node, ("core", rule), ("gateway-0", rule)),
    ):
        yield


@asynccontextmanager
async def unreadable(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Fail every third read of a blob."""
    async with (
        bed.claimed(record.fault.target) as node,
        _syscall_faults(record, node, ("gateway-0", "pread64,preadv,preadv2:error=EIO:when=1+3")),
    ):
        yield


@asynccontextmanager
async def interrupted(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Interrupt every third write before its first byte."""
    rule = "pwrite64,pwritev,writev:error=EINTR:when=1+3"
    async with (
        bed.claimed(record.fault.target) as node,
        _syscall_faults(record, node, ("core", rule), ("gateway-0", rule)),
    ):
        yield


@asynccontextmanager
async def unsynced(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Fail one sync, then restart the node.

    The node must exit with ``EXIT_DISK`` and acknowledge nothing after the failure. A failure on
    a blob disk only takes that disk out of service.
    """
    process, rule = record.random.choice(
        (("core", "fdatasync:error=EIO:when=1"), ("gateway-0", "fsync:error=EIO:when=1"))
    )
    async with bed.claimed(record.fault.target) as node:
        async with _syscall_faults(record, node, (process, rule)):
            if process != "core" and bed.has_blob_disks:
                yield
                return
            await _expect_disk_exit(bed, record, node)
        try:
            yield
        finally:
            await bed.restart(node)


async def _expect_disk_exit(bed: ChaosCluster, record: FaultRecord, node: TestNode) -> None:
    code = await bed.wait_ended(node, 20.0)
    if code != EXIT_DISK:
        bed.problems.append(
            f"stop: {node.name} exited with {code}, not {EXIT_DISK}, when its disk failed\n"
            f"{node.log_alarms()}"
        )
    record.hit(node.name)


@asynccontextmanager
async def read_only(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Make the file system turn read-only after an error, then repair it."""
    async with bed.claimed(record.fault.target) as node:
        volume = bed.volumes[node.name]
        volume.fail()
        try:
            await _expect_disk_exit(bed, record, node)
            yield
        finally:
            await bed.kill(node)
            await asyncio.to_thread(volume.restore)
            await bed.restart(node)


@asynccontextmanager
async def lost(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Destroy a blob disk of a running node, and replace it with `sos disk add --replace`."""
    async with bed.losing_data, bed.claimed(record.fault.target) as node:
        await bed.wait_in_sync(_SYNC_S)
        path = record.random.choice(node.blob_disks)
        bed.volumes[path.name].cut_power()
        record.hit(node.name)

        async def is_reported() -> bool:
            await asyncio.sleep(0.2)
            status = await bed.status(node, timeout_s=5.0) or {}
            disks = (status.get("storage") or {}).get("disks", ())
            return any(disk["path"] == str(path) and disk["state"] != "active" for disk in disks)

        try:
            await bed.until(is_reported, f"the status shows the loss of {path.name}", _SYNC_S)
            yield
        finally:
            await asyncio.to_thread(bed.volumes[path.name].replace)
            await bed.run_command("disk", "add", "--replace", str(path), on=node)
        await bed.wait_in_sync(_SYNC_S)


@asynccontextmanager
async def full(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Fill the disk of one node with an unrelated file."""
    async with bed.claimed(record.fault.target) as node, _filled(record, node):
        yield


@asynccontextmanager
async def all_full(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Fill the disks of all nodes."""
    async with bed.claimed_many("any", len(bed.nodes)) as nodes, _filled(record, *nodes):
        yield


@asynccontextmanager
async def _filled(record: FaultRecord, *nodes: TestNode) -> AsyncIterator[None]:
    filled = []
    try:
        for node in nodes:
            filled.append(node)
            await asyncio.to_thread(tmpfs.fill, node.data)
            record.hit(node.name, int(_is_full(node.data)))
        yield
    finally:
        for node in filled:
            tmpfs.free(node.data)


def _is_full(directory: Path) -> bool:
    probe = directory / "probe"
    try:
        probe.write_bytes(bytes(1))
    except OSError as error:
        return error.errno == errno.ENOSPC
    finally:
        probe.unlink(missing_ok=True)
    return False


@asynccontextmanager
async def corrupt(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Flip a bit in, truncate or delete some replicas of one node.

    The replicas on the other nodes are intact.
    """
    async with bed.losing_data, bed.claimed(record.fault.target) as node:
        await bed.wait_in_sync(_SYNC_S)
        files = replica_files(node)
        if not files:
            raise NotFired("there is no blob")
        draw = record.random
        for file in draw.sample(sorted(files), min(_CORRUPT_MAX, len(files))):
            try:
                _damage(file, draw.choice(("flip", "flip", "cut", "gone")), draw.random())
            except FileNotFoundError:
                continue  # garbage collection has just deleted the file
            record.hit(node.name)
        yield
        await bed.scrub(_SYNC_S)


def _damage(file: Path, how: str, where: float) -> None:
    if how == "gone":
        file.unlink()
        return
    descriptor = os.open(file, os.O_RDWR)
    try:
        size = os.fstat(descriptor).st_size
        at = int(where * size)
        if how == "cut":
            os.truncate(descriptor, at)
        else:
            (byte,) = os.pread(descriptor, 1, at)
            os.pwrite(descriptor, bytes([byte ^ 1]), at)
    finally:
        os.close(descriptor)
