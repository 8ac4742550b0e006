"""Asks members to prove with a synced write that each of their blob directories works.

After a clean stop, a node trusts its files without examining them. A check therefore also samples
the files' sizes, until one sample since the start has found them correct.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from sos.base.disk_health import write_check_s_max
from sos.base.errors import FatalStop, Shortage
from sos.base.timing.clock import IdSource
from sos.base.timing.shared_runs import SharedRuns
from sos.blob.store.layout import write_test_file
from sos.catalog.schema.model import NodeId
from sos.cluster.health.disk_latency import MeasuredDisk
from sos.cluster.inventory.state import InventoryState
from sos.cluster.peers.messages import WriteCheck, WriteChecked
from sos.cluster.schedulers.jobs import Jobs, JobSlot
from sos.host.storage.io_errors import is_disk_fault
from sos.raft.node import RaftNode
from sos.workers.inventory.sizes import SampleSizes

# A client needs no credential to request a check, so this pause limits the writes that it causes.
CHECK_PAUSE_S: Final = 0.5
_REQUEST_BYTES: Final = 8
_RESEND_S: Final = 2.0  # A restart or a broken connection loses the request or its answer.
_GATEWAY_POLL_S: Final = 0.1


class WriteChecks:
    """Sends write checks to other members, and answers theirs."""

    def __init__(
        self,
        raft: RaftNode,
        *,
        ids: IdSource,
        disk: MeasuredDisk,
        home: str,
        check_blob_disks: Callable[[], Awaitable[bool]],
        jobs: Jobs,
        inventory: InventoryState,
        stop: Callable[[BaseException], None],
    ) -> None:
        """``home`` is the blob directory on ``disk``. ``check_blob_disks`` tests the others."""
        self._raft = raft
        self._ids = ids
        self._write_home = partial(write_test_file, disk, home)
        self._has_worker_ended = asyncio.Event()
        self._worker = disk.worker("check", self._has_worker_ended.set)
        self._check_blob_disks = check_blob_disks
        self._sample: JobSlot[None, bool] = JobSlot(jobs)
        self._inventory = inventory
        self._has_verified_sizes = False
        self._stop = stop
        self._own = SharedRuns(self._check_own_disks, pause_s=CHECK_PAUSE_S)
        self._waiting: dict[tuple[NodeId, bytes], asyncio.Future[bool]] = {}
        self._answering: dict[tuple[NodeId, bytes], asyncio.Task[None]] = {}

    async def ask(self, node: NodeId) -> bool:
        """Return whether every check succeeded on ``node``. The caller needs a deadline."""
        if node == self._raft.self_id:
            return await self._own.next_result()
        # The id is random, so that an answer to this node's previous process cannot match it.
        request = self._ids.random_bytes(_REQUEST_BYTES)
        answer: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._waiting[node, request] = answer
        try:
            while not answer.done():
                self._raft.send_app(node, WriteCheck(request).encode())
                await asyncio.wait((answer,), timeout=_RESEND_S)
            return answer.result()
        finally:
            del self._waiting[node, request]

    def take_answer(self, peer: NodeId, sent: WriteChecked) -> None:
        if (answer := self._waiting.get((peer, sent.request))) is not None and not answer.done():
            answer.set_result(sent.has_succeeded)

    def take_request(self, peer: NodeId, sent: WriteCheck) -> None:
        if (key := (peer, sent.request)) not in self._answering:
            task = self._answering[key] = asyncio.create_task(self._answer(*key))
            task.add_done_callback(lambda _: self._answering.pop(key))

    async def _answer(self, peer: NodeId, request: bytes) -> None:
        with suppress(TimeoutError):  # The peer has stopped waiting.
            async with asyncio.timeout(write_check_s_max(may_sleep=True)):
                has_succeeded = await self._own.next_result()
            self._raft.send_app(peer, WriteChecked(request, has_succeeded).encode())

    async def _check_own_disks(self) -> bool:
        """Write to all disks at once, so that sleeping ones spin up together."""
        checks = (self._check_home(), self._check_blob_disks(), self._check_sizes())
        return all(await asyncio.gather(*checks))

    async def _check_sizes(self) -> bool:
        if self._has_verified_sizes:
            return True
        try:
            async with asyncio.timeout(write_check_s_max(may_sleep=True)):
                while (outcome := await self._sample.run(SampleSizes())) is None:  # noqa: ASYNC110
                    await asyncio.sleep(_GATEWAY_POLL_S)  # Gateway 0 is still starting.
        except TimeoutError:
            self._sample.cancel()
            return False
        # A wrong size invalidates the comparison. The leader then orders a new one, which checks
        # the whole disk. If no comparison is kept, one is already due or running, and invalidating
        # it again would restart it with every request.
        if outcome is False and self._inventory.comparison is not None:
            self._inventory.invalidate()
        self._has_verified_sizes = outcome is True
        return self._has_verified_sizes

    async def _check_home(self) -> bool:
        try:
            if self._worker is None:
                self._write_home()
                return True
            write = self._worker.submit(self._write_home)
            while not write.done():
                await self._has_worker_ended.wait()
                self._has_worker_ended.clear()
            write.result()
        except (OSError, Shortage, FatalStop) as error:
            # As after any failed write to the data directory, nothing more may be acknowledged.
            if isinstance(error, FatalStop) or is_disk_fault(error):
                self._stop(error)
            return False
        return True
