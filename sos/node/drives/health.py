"""Decides which drives accept clients on the listening sockets that all of them share.

Each gateway publishes when it last passed a health check, and accepts clients unless another drive
passed one clearly later. Some drive therefore always accepts: without a majority, clients get the
usual 503. A drive that refuses uploads for lack of space is healthy, but leaves new requests to one
that takes them.

One drive serves the admin address, because logins and challenges are local to a node.
"""

import asyncio
import mmap
import os
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from sos.base.disk_health import (
    DRIVE_JOB_S_MAX,
    DRIVE_LAG_S_MAX,
    LongestWait,
    common_wait_s,
    deadline_factor,
)
from sos.base.errors import Unavailable
from sos.base.timing.ticks import until_tick_s
from sos.config.drive_paths import DRIVES_MAX, INSIDE_RESTORE
from sos.host.filesystem.files import pread, pwrite
from sos.host.storage.atomic_file import decode_document, encode_document
from sos.link import CoreLink
from sos.link.disk_waits import DiskWaits
from sos.net.connection_guard import ConnectionGuard
from sos.status.drive_types import DriveStatus

if TYPE_CHECKING:
    from sos.s3.http.server import HttpServer

TICK_S: Final = 0.1  # How often the shared memory is read while a health check is overdue.
STEADY_TICK_S: Final = 1.0
_CHECK_S: Final = 0.5
_OVERDUE_S: Final = 1.5 * _CHECK_S
_ADMIN_PATIENCE_S: Final = 4.0
_SILENT_S_MAX: Final = 5.0
_GRACE_S: Final = 0.7  # After an election, the other drives pass their check this much later.
_DRAINED_S: Final = 0.5  # Every drive has drained if none has reported a drain for this long.


def _is_overdue(healthy_at: float) -> bool:
    return time.monotonic() - healthy_at > _OVERDUE_S


def _is_member(link: CoreLink) -> bool:
    return any(member.node == link.state.node for member in link.state.members)


class DriveHealth:
    """Memory that all processes share. The times are monotonic, and 0 means never."""

    def __init__(self, descriptor: int) -> None:
        numbers = memoryview(mmap.mmap(descriptor, mmap.PAGESIZE)).cast("d")
        self.alive_at = numbers[:DRIVES_MAX]  # When a gateway's event loop last ran.
        self.healthy_at = numbers[DRIVES_MAX : 2 * DRIVES_MAX]
        self.writable_at = numbers[2 * DRIVES_MAX : 3 * DRIVES_MAX]  # 0 while space is short.
        self.slowdowns = numbers[3 * DRIVES_MAX : 4 * DRIVES_MAX]  # As of ``alive_at``.
        self.disk_waits_s = numbers[4 * DRIVES_MAX : 5 * DRIVES_MAX]  # As of ``alive_at``.
        # The last progress of the startup check.
        self.progressed_at = numbers[5 * DRIVES_MAX : 6 * DRIVES_MAX]
        # One time for all drives: when a stopping gateway last had running requests.
        self.draining_at = numbers[6 * DRIVES_MAX : 6 * DRIVES_MAX + 1]
        self._admin = numbers[6 * DRIVES_MAX + 1 : 6 * DRIVES_MAX + 2]
        self._common_wait = LongestWait(numbers[6 * DRIVES_MAX + 2 :])
        # Equal to ``alive_at`` while the drive's node is a member, and otherwise 0.
        self.member_at = numbers[7 * DRIVES_MAX : 8 * DRIVES_MAX]
        self._admin_kept_up_at = 0.0  # Only the supervisor uses this.
        self._descriptor = descriptor
        self._drives: list[DriveStatus] = []

    def publish(self, drives: list[DriveStatus]) -> None:
        """Write the supervisor's view of the drives to the shared file, after its first page."""
        if drives != self._drives:
            document = encode_document({"drives": msgspec.to_builtins(drives)})
            pwrite(self._descriptor, document + b"\0", mmap.PAGESIZE)
            self._drives = drives

    def published(self) -> list[DriveStatus]:
        """Return the supervisor's view of the drives, or the previous view during a write.

        There is no lock, because a process on a hung drive could hold it forever.
        """
        content = pread(self._descriptor, os.fstat(self._descriptor).st_size, mmap.PAGESIZE)
        if document := decode_document(content.partition(b"\0")[0]):
            self._drives = msgspec.convert(document["drives"], list[DriveStatus])
        return self._drives

    def is_behind(self, healthy_at: float) -> bool:
        """Whether a running drive was healthy clearly later than ``healthy_at``."""
        if max(self.healthy_at) - healthy_at <= DRIVE_LAG_S_MAX:
            return False
        recent = time.monotonic() - _SILENT_S_MAX
        lag_s_max = self._lag_s_max()
        pairs = zip(self.alive_at, self.healthy_at, strict=True)
        return any(alive > recent and healthy - healthy_at > lag_s_max for alive, healthy in pairs)

    def tick_s(self, indexes: Iterable[int]) -> float:
        """Return the time until these drives should be checked again."""
        is_any_overdue = any(_is_overdue(self.healthy_at[index]) for index in indexes)
        return TICK_S if is_any_overdue else STEADY_TICK_S

    def is_any_writable(self) -> bool:
        return time.monotonic() - max(self.writable_at) < self._lag_s_max()

    def common_wait_s(self) -> float:
        """Return the longest recent wait that two running drives had at the same time."""
        now = time.monotonic()
        pairs = zip(self.alive_at, self.disk_waits_s, strict=True)
        waits_s = (wait_s for alive, wait_s in pairs if alive > now - _SILENT_S_MAX)
        self._common_wait.add(common_wait_s(waits_s), now)
        return self._common_wait.length_s(now)

    def _lag_s_max(self) -> float:
        """Return how far a drive's health check may lag behind the others.

        The drives share the CPUs, so the limit grows with the worst CPU wait of any running
        gateway.
        """
        recent = time.monotonic() - _SILENT_S_MAX
        pairs = zip(self.alive_at, self.slowdowns, strict=True)
        cpu_factors = (factor for alive, factor in pairs if alive > recent)
        return DRIVE_LAG_S_MAX * max([deadline_factor(self.common_wait_s()), *cpu_factors])

    def serves_admin(self, index: int) -> bool:
        return self._admin[0] == index

    def choose_admin(self, running: list[int]) -> None:
        """Move the admin address only from a failed drive, because that ends console sessions.

        Without a majority, no drive passes its check. A member then takes the address from an empty
        drive, whose status knows neither the members nor which drives the store needs.
        """
        current = int(self._admin[0])
        now = time.monotonic()
        healthy_at = self.healthy_at[current]
        if not self.is_behind(healthy_at):
            self._admin_kept_up_at = now
        patience_s = _ADMIN_PATIENCE_S if healthy_at else _GRACE_S
        recent = now - _SILENT_S_MAX
        members = [index for index in running if self.member_at[index] > recent]
        is_outsider = self.alive_at[current] > recent and not self.member_at[current]
        has_failed = current not in running or now - self._admin_kept_up_at > patience_s
        if running and (has_failed or (is_outsider and members)):
            self._admin[0] = max(members or running, key=lambda index: self.healthy_at[index])


class GatewayHealth:
    """Publishes one gateway's health in ``DriveHealth``, and decides whether it accepts clients."""

    def __init__(self, shared: DriveHealth, index: int) -> None:
        self._shared = shared
        self._index = index
        self._healthy_at = 0.0
        self._common_wait_s = 0.0
        self.guard = ConnectionGuard(shared.is_behind)

    def disk_wait_s(self, waits: DiskWaits) -> float:
        """Return the disk wait by which deadlines are stretched.

        The other drives' waits come through shared memory, so they arrive even while a core is
        blocked.
        """
        return max(waits.known_s(), self._common_wait_s)

    def shared_wait_s(self) -> float:
        return self._common_wait_s

    def may_accept(self) -> bool:
        if INSIDE_RESTORE in os.environ:
            return False
        if not self._shared.writable_at[self._index] and self._shared.is_any_writable():
            return False
        return not self._shared.is_behind(self._healthy_at)

    async def check_forever(self, link: CoreLink, is_disk_behind: Callable[[float], bool]) -> None:
        while True:
            with suppress(Unavailable):
                await link.barrier()
                state = link.state
                job_s_max = link.slowdown.disk_stretched(DRIVE_JOB_S_MAX)
                if _is_member(link) and not is_disk_behind(job_s_max):
                    now = self._healthy_at = self._shared.healthy_at[self._index] = time.monotonic()
                    self._shared.writable_at[self._index] = 0 if state.is_disk_low else now
                    self.guard.note_healthy()
            await asyncio.sleep(until_tick_s(_CHECK_S))

    async def drain_together(self, server: HttpServer, drain_s: float) -> None:
        """Close ``server``, and then wait until no gateway of any drive is draining.

        Their requests need this drive's replicas, and its core for a majority.
        """
        draining_at = self._shared.draining_at
        closing = asyncio.create_task(server.close(drain_s))
        while not closing.done():
            draining_at[0] = time.monotonic()
            await asyncio.wait([closing], timeout=TICK_S)
        closing.result()
        while (left_s := draining_at[0] + _DRAINED_S - time.monotonic()) > 0:  # noqa: ASYNC110
            await asyncio.sleep(left_s)

    async def shed_clients_forever(self, server: HttpServer, link: CoreLink) -> None:
        """Close connections while this drive lags, so that their clients reach another drive."""
        accepted_at = time.monotonic()
        while True:
            now = time.monotonic()
            self._shared.member_at[self._index] = now if _is_member(link) else 0
            self._shared.alive_at[self._index] = now
            self._shared.slowdowns[self._index] = link.slowdown.cpu.factor
            self._shared.disk_waits_s[self._index] = link.waits.shared_s()
            self._common_wait_s = self._shared.common_wait_s()
            if is_accepting := self.may_accept():
                accepted_at = now
            elif now - accepted_at > _GRACE_S or not self._healthy_at:
                for connection in server.connections():
                    has_request = connection.unread_bytes() and not connection.is_reading_body
                    if not (connection.is_private or has_request):
                        connection.start_draining()
            is_steady = is_accepting and not _is_overdue(self._healthy_at)
            await asyncio.sleep(until_tick_s(_CHECK_S) if is_steady else TICK_S)
