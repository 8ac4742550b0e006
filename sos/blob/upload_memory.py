"""Limits the memory of a gateway's uploads, and rejects new uploads before it runs out.

The limit counts the buffers actually in use. Thousands of slow clients therefore cost little, while
a few fast clients in front of a slow disk cost a lot. Replicas arriving from other members are
counted but not rejected here, so a node that is short of memory keeps replicating. A block
that has not reached a hash thread or a stream yet is covered by the slot of its upload or copy.

A body that is erasure-coded on arrival is *retained*: it stays in memory with its parity. The
gateways of a machine pool their shares of that memory, because a single share can be smaller than
one part of an upload.
"""

import asyncio
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from typing import Final

from sos.base.errors import QueueFull
from sos.base.limits import BODY_IDLE_S_MAX, GIB, KIB, MIB
from sos.blob.store.buffer_ledger import BufferLedger
from sos.host.memory.memory_budget import MemoryBudget
from sos.host.memory.shared_usage import SharedUsage

# The memory of an upload that waits for a slot (``sos.s3.http.upload_admission``): one socket read
# plus a leftover.
_WAITING_BYTES: Final = 384 * KIB
_HELD_BYTES_MAX: Final = 48 * MIB  # Buffering more than this does not make a disk faster.
_RETAINED_BYTES_MAX: Final = GIB  # Clients wait for a response while these bytes are written.
_POLL_S: Final = 0.01
_QUEUED_S_MAX: Final = 10.0  # How long a body waits for memory in which to be encoded.


class UploadMemory:
    """Shares ``budget_bytes`` among the uploads of a gateway. A sole upload is always admitted."""

    def __init__(
        self,
        budget_bytes: int = GIB,
        shared: SharedUsage | None = None,
    ) -> None:
        self._budget = MemoryBudget(budget_bytes)
        # All uploads pause above this.
        self.held_bytes_max: Final = min(budget_bytes // 2, _HELD_BYTES_MAX)
        self.ledger: Final = BufferLedger()
        # For bodies that are received whole. Their clients may stall, and a buffer may have twice
        # its body's size, so this share keeps them from pausing the other uploads.
        self.small_bodies: Final = MemoryBudget(self.held_bytes_max // 4)
        # For bodies that are encoded on arrival, and their parity. The share is a quarter of a
        # small budget, and nearly half of a large one.
        self._share_bytes = (budget_bytes - self.held_bytes_max) // 2
        self._shared = shared
        self._pool_bytes = self._share_bytes * (shared.gateway_count if shared else 1)
        # A gateway that borrowed more would reach the size at which it rejects requests.
        self.retained_bytes_max: Final = min(
            self._pool_bytes, budget_bytes * 3 // 4, _RETAINED_BYTES_MAX
        )
        self.retained: Final = MemoryBudget(self.retained_bytes_max)
        self._queue = asyncio.Lock()
        self._refused_since_s: float | None = None  # None after a queued body got its memory.

    @property
    def spare_bytes(self) -> int:
        """How much more may be retained. Admitted uploads have priority, and reduce the pool."""
        left_bytes = self._pool_bytes - self._others_bytes() - self._budget.used_bytes
        return min(left_bytes, self.retained_bytes_max) - self.retained.used_bytes

    @property
    def is_contended(self) -> bool:
        """Whether a body waits to be retained, or less than half of that memory is spare."""
        return self._queue.locked() or self.spare_bytes < self.retained_bytes_max // 2

    def retain(self, size_bytes: int) -> bool:
        """Reserve ``size_bytes`` if they are spare. The caller must ``release`` them."""
        if size_bytes > self.spare_bytes:
            return False
        self.retained.take(size_bytes)
        self._publish()
        if self.spare_bytes < 0:  # Another gateway took the same bytes meanwhile.
            self.release(size_bytes)
            return False
        return True

    def release(self, size_bytes: int) -> None:
        self.retained.release(size_bytes)
        self._publish()

    async def wait_to_retain(self, reserve: Callable[[], bool]) -> bool:
        """Repeat ``reserve`` for a limited time, oldest caller first. Return whether it succeeded.

        After a whole wait without any success, callers try only once until one succeeds. A hung
        gateway that holds the pool thus does not delay every upload.
        """
        loop = asyncio.get_running_loop()
        with suppress(TimeoutError):
            async with asyncio.timeout(_QUEUED_S_MAX), self._queue:
                while not reserve():
                    if self._refused_since_s is None:
                        self._refused_since_s = loop.time()
                    is_stuck = loop.time() - self._refused_since_s >= _QUEUED_S_MAX
                    if is_stuck or not (self.retained.used_bytes or self._others_bytes()):
                        return reserve()
                    await asyncio.sleep(_POLL_S)
                self._refused_since_s = None
                return True
        return False

    def _others_bytes(self) -> int:
        return self._shared.others_bytes() if self._shared else 0

    def _publish(self) -> None:
        if self._shared:
            self._shared.publish(self.retained.used_bytes)

    def upload(self) -> AbstractContextManager[None]:
        """Admit an upload for the duration of the block. Raises: QueueFull if memory is short."""
        # Retained bytes beyond the share are borrowed from the budgets of other gateways.
        other_bytes = self.ledger.held_bytes + min(self.retained.used_bytes, self._share_bytes)
        return self._budget.admit(_WAITING_BYTES, "upload", other_bytes=other_bytes)

    async def wait(self, shed_load: Callable[[], None]) -> None:
        """Wait until disks and members have drained enough for the next piece.

        ``shed_load`` is called repeatedly while waiting. Raises: QueueFull on timeout.
        """
        if self.ledger.held_bytes <= self.held_bytes_max:
            return
        try:
            async with asyncio.timeout(BODY_IDLE_S_MAX):
                # This polls instead of waiting for an event, because ``shed_load`` needs a timer
                # anyway.
                while self.ledger.held_bytes > self.held_bytes_max:
                    shed_load()
                    await asyncio.sleep(_POLL_S)
        except TimeoutError as error:
            raise QueueFull("timed out waiting for disks to accept data") from error
