"""Runs a store with a modelled hard disk for each drive or node."""

import asyncio
import ctypes
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import uvloop
from _environment import fail

from benchmarks import lineup
from benchmarks.figures import Options
from benchmarks.local_store import BUCKET, Layout, LocalStore, StartFailed, until
from sos.admin.client import AdminUnreachable
from sos.blob.ids import is_fragment_id
from sos.tools.checkers.bench.client import RequestFailed
from sos.tools.checkers.prove.client import Connection, HttpResponse
from tests.support.faults.capabilities import missing
from tests.support.faults.control_groups import memory_limit
from tests.support.faults.slow_disks import SlowVolume, slow_volume_supply
from tests.support.faults.volumes import run
from tests.support.s3.steady_load import SteadyLoad

Send = Callable[[Connection, int], Awaitable[HttpResponse]]
_CLONE_NEWNS: Final = 0x20000
_SETTLE_S: Final = 600.0


class SlowStore:
    def __init__(self, local: LocalStore, volumes: list[SlowVolume]) -> None:
        self.local = local
        self.volumes = volumes

    def set_flush_s(self, flush_s: float | None) -> None:
        for volume in self.volumes:
            volume.set_flush_s(flush_s)

    async def synced_usage(self) -> Counter[str]:
        """Write out all dirty pages, and return the sum of the disks' work."""
        await asyncio.gather(*(asyncio.to_thread(volume.sync) for volume in self.volumes))
        return sum((volume.usage() for volume in self.volumes), Counter())

    def load(self, send: Send, **options: object) -> SteadyLoad:
        addresses = [(self.local.host, port) for port in self.local.s3_ports]
        return SteadyLoad(addresses, self.local.keys, send, **options)

    async def send_all(self, send: Send, count: int, *, clients: int) -> None:
        """Send requests that must succeed. Raises: RequestFailed."""
        load = self.load(send, clients=clients, numbers=range(count))
        await load.run()
        if load.failures:
            raise RequestFailed(str(dict(load.failures)))

    async def settled_status(self) -> dict[str, Any]:
        """Return the status once all members are in sync. That of MinIO is empty."""
        status: dict[str, Any] = {}

        def is_settled() -> bool:
            with suppress(AdminUnreachable):
                status.update(self.local.status())
            in_sync = sum(bool(member["in_sync"]) for member in status.get("members") or ())
            if in_sync < len(self.volumes) or not (status["ready"] and status["leader"]):
                return False
            return self.local.layout.drives == 1 or bool(status["replication"]["erasure"])

        if self.local.is_sos:
            await until(is_settled, "all members are in sync", _SETTLE_S)
        return status

    def is_at_rest(self) -> bool:
        """Return whether SOS has nothing left to repair or move."""
        if not self.local.is_sos:
            return True
        replication = self.local.status().get("replication") or {}
        return replication.get("under_replicated_blobs") == 0 and not replication["progress"]

    def fragments(self, volume: SlowVolume) -> list[Path]:
        """Return a path for each fragment on a drive. MinIO has a directory for each."""
        if not self.local.is_sos:
            return list(volume.target.glob(f"{BUCKET}/rebuilt/*"))
        files = volume.target.glob("blobs/??/*")
        return [path for path in files if is_fragment_id(bytes.fromhex(path.name))]

    async def leader_volume(self) -> SlowVolume:
        """MinIO has no leader, so its first disk stands in."""
        if not self.local.is_sos:
            return self.volumes[0]
        number = int((await self.settled_status())["leader"].partition("@")[0][1:])
        is_drive = self.local.layout.drives > 1  # Drives are named from d1, and nodes from n0.
        return self.volumes[number - 1 if is_drive else number]


def enter_mount_namespace() -> None:
    """Prepare this process for ``started``, or exit with the reason."""
    if why := missing("slow-disks"):
        fail(f"cannot model hard disks on this machine: {why}")
    if ctypes.CDLL(None).unshare(_CLONE_NEWNS):  # The mounts then end with this process.
        fail("cannot create a mount namespace")
    run("mount", "--make-rprivate", "/")


@contextmanager
def started(
    kind: str, layout: Layout, options: Options, node_memory_bytes: int | None
) -> Iterator[SlowStore]:
    """Yield a new store whose disks have no delays yet. Raises: StartFailed, OSError."""
    with lineup.created([kind], options.directory, layout) as stores, ExitStack() as stack:
        local = stores[kind]
        new_volume = stack.enter_context(slow_volume_supply(local.directory / "images"))
        disks = range(layout.nodes * layout.drives)
        store = SlowStore(local, [new_volume(local.directory / f"n{disk}") for disk in disks])
        if node_memory_bytes:
            for node in range(layout.nodes):
                local.prefixes[node] = stack.enter_context(memory_limit(node_memory_bytes))
        stack.callback(local.stop)
        stack.callback(store.set_flush_s, None)
        if left_out := uvloop.run(lineup.start_all(stores, options.peers_directory)):
            raise StartFailed(left_out[local.name])
        uvloop.run(store.settled_status())
        yield store
