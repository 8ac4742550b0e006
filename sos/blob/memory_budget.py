"""Memory for bodies on their way in, of one gateway: newcomers are refused before it is gone.

What counts is what is really held, so thousands of slow clients cost little, and a few fast ones in front of a slow disk
much. Replicas that other members send are counted, but not refused here: a node that is short of memory stays in touch.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Final

from sos.base.errors import QueueFull
from sos.base.limits import BODY_IDLE_S_MAX, GIB, KIB, MIB
from sos.blob.store.buffers import held_bytes
from sos.host.memory_sizes import MemoryBudget

# What an upload holds that waits for its turn (``sos/s3/http/upload_admission.py``): what a look at its socket brought, and a rest.
_WAITING_BYTES: Final = 384 * KIB
_HELD_BYTES_MAX: Final = 48 * MIB  # more makes no disk faster
_LOOK_S: Final = 0.01


class UploadRoom:
    """The uploads of one process share ``budget_bytes``; one alone always goes on."""

    def __init__(self, budget_bytes: int = GIB, held: Callable[[], int] = held_bytes) -> None:
        self._budget = MemoryBudget(budget_bytes)
        self.held_bytes_max: Final = min(budget_bytes // 2, _HELD_BYTES_MAX)  # beyond it all wait
        self._held = held

    def upload(self) -> AbstractContextManager[None]:
        """For as long as an upload runs. Raises: QueueFull: there is no room for another one."""
        return self._budget.admit(_WAITING_BYTES, "upload", other_bytes=self._held())

    async def wait(self, make_room: Callable[[], None]) -> None:
        """Until the next piece may be taken: disks and members are behind. ``make_room`` is called meanwhile, often.

        Raises: QueueFull when that takes too long.
        """
        if self._held() <= self.held_bytes_max:
            return
        try:
            async with asyncio.timeout(BODY_IDLE_S_MAX):
                # Buffers are let go of in threads, too: looking is cheaper than being told.
                while self._held() > self.held_bytes_max:
                    make_room()
                    await asyncio.sleep(_LOOK_S)
        except TimeoutError as error:
            raise QueueFull("the disks took nothing for too long") from error
