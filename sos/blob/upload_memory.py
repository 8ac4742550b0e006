"""Limits the memory of a gateway's uploads, and rejects new uploads before it runs out.

The limit counts the buffers actually in use. Thousands of slow clients therefore cost little, while
a few fast clients in front of a slow disk cost a lot. Replicas arriving from other members are
counted but not rejected here, so a node that is short of memory keeps replicating.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Final

from sos.base.errors import QueueFull
from sos.base.limits import BODY_IDLE_S_MAX, GIB, KIB, MIB
from sos.blob.store.buffers import held_bytes
from sos.host.memory_budget import MemoryBudget

# The memory of an upload that waits for a slot (``sos.s3.http.upload_admission``): one socket read
# plus a leftover.
_WAITING_BYTES: Final = 384 * KIB
_HELD_BYTES_MAX: Final = 48 * MIB  # Buffering more than this does not make a disk faster.
_RETAINED_BYTES_MAX: Final = GIB  # Clients wait for a response while these bytes are written.
_POLL_S: Final = 0.01


class UploadMemory:
    """Shares ``budget_bytes`` among the uploads of a gateway. A sole upload is always admitted."""

    def __init__(self, budget_bytes: int = GIB, held: Callable[[], int] = held_bytes) -> None:
        self._budget = MemoryBudget(budget_bytes)
        # All uploads pause above this.
        self.held_bytes_max: Final = min(budget_bytes // 2, _HELD_BYTES_MAX)
        self._held = held
        # For bodies that are received whole. Their clients may stall, and a buffer may have twice
        # its body's size, so this share keeps them from pausing the other uploads.
        self.small_bodies: Final = MemoryBudget(self.held_bytes_max // 4)
        # For bodies that are encoded on arrival, and their parity. The share is a quarter of a
        # small budget, and nearly half of a large one.
        self._share_bytes = (budget_bytes - self.held_bytes_max) // 2
        self.retained_bytes_max: Final = min(self._share_bytes, _RETAINED_BYTES_MAX)
        self.retained: Final = MemoryBudget(self.retained_bytes_max)

    @property
    def spare_bytes(self) -> int:
        """How much more may be retained. Admitted uploads have priority, and reduce the share."""
        limit_bytes = min(self._share_bytes - self._budget.used_bytes, self.retained_bytes_max)
        return limit_bytes - self.retained.used_bytes

    def upload(self) -> AbstractContextManager[None]:
        """Admit an upload for the duration of the block. Raises: QueueFull if memory is short."""
        other_bytes = self._held() + self.retained.used_bytes
        return self._budget.admit(_WAITING_BYTES, "upload", other_bytes=other_bytes)

    async def wait(self, shed_load: Callable[[], None]) -> None:
        """Wait until disks and members have drained enough for the next piece.

        ``shed_load`` is called repeatedly while waiting. Raises: QueueFull on timeout.
        """
        if self._held() <= self.held_bytes_max:
            return
        try:
            async with asyncio.timeout(BODY_IDLE_S_MAX):
                # Threads release buffers too, so polling is cheaper than notification.
                while self._held() > self.held_bytes_max:
                    shed_load()
                    await asyncio.sleep(_POLL_S)
        except TimeoutError as error:
            raise QueueFull("timed out waiting for disks to accept data") from error
