"""Shares a gateway's memory among the request bodies that it is receiving.

With few uploads, each buffers a block while its previous block is hashed and forwarded. With many,
each buffers only one socket read and waits for a processing slot. A slot is never held while
waiting for a client, so stalled clients cannot starve active ones.
"""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import Executor
from contextlib import contextmanager
from typing import Final

from sos.base.limits import BLOCK_BYTES, KIB, MIB
from sos.blob.store.buffer_ledger import UNCOUNTED, BufferLedger
from sos.host.memory.memory_budget import MemoryBudget

_QUEUED_BYTES: Final = 32 * MIB  # The total that all uploads may buffer while they wait for a slot.
# The minimum per upload. One socket read can return twice as much.
_QUEUED_BYTES_MIN: Final = 128 * KIB
# A document exists as text, values, command and frames, in both gateway and core.
_DOCUMENT_COPIES: Final = 8
# The Python objects of one small value, such as a metadata entry, in each of those copies.
_VALUE_BYTES: Final = 48
# Every member also spends CPU time on each value, so a longer queue would miss commit deadlines.
_PENDING_VALUES_MAX: Final = 250_000
_CHARGED_VALUES_MAX: Final = 100_000  # The largest documents leave room for ordinary ones.
_SLOTS: Final = 16  # Each slot holds up to two blocks.


class UploadAdmission:
    """Admission control for the request bodies that a gateway is reading."""

    def __init__(
        self,
        executor: Executor,
        budget_bytes: int = 4 * _QUEUED_BYTES,
        ledger: BufferLedger = UNCOUNTED,
    ) -> None:
        """``executor`` hashes large blocks, which count in ``ledger`` meanwhile.

        Half of the upload ``budget_bytes`` is used here.
        """
        self._executor = executor
        self._ledger = ledger
        self.slots = asyncio.Semaphore(max(1, min(_SLOTS, budget_bytes // 4 // (2 * BLOCK_BYTES))))
        self._queued_bytes = min(_QUEUED_BYTES, budget_bytes // 4)
        self._uploads = 0
        self._documents = MemoryBudget(budget_bytes // _DOCUMENT_COPIES)
        self._values = MemoryBudget(_PENDING_VALUES_MAX * _VALUE_BYTES)

    @contextmanager
    def upload(self) -> Iterator[None]:
        """Count an upload while its body is being read."""
        self._uploads += 1
        try:
            yield
        finally:
            self._uploads -= 1

    @contextmanager
    def document(self, size_bytes: int, values: int = 0) -> Iterator[None]:
        """Reserve memory while a command as large as its request document is pending.

        ``values`` counts the document's values, if they can be much smaller than their parsed
        form. A sole document is always admitted. Raises: QueueFull.
        """
        with (
            self._documents.admit(size_bytes + values * _VALUE_BYTES, "document"),
            self._values.admit(min(values, _CHARGED_VALUES_MAX) * _VALUE_BYTES, "document"),
        ):
            yield

    def start_hashing(
        self, update: Callable[[bytes | memoryview], None], block: bytes | memoryview
    ) -> asyncio.Future[None]:
        """Run ``update`` in a thread. The block may wait there after its slot was released."""
        hashing = asyncio.get_running_loop().run_in_executor(self._executor, update, block)
        hold = self._ledger.hold(block)
        hashing.add_done_callback(lambda _: hold.release())
        return hashing

    @property
    def queue_bytes(self) -> int:
        """How much one upload may buffer before it needs a slot."""
        return max(_QUEUED_BYTES_MIN, min(BLOCK_BYTES, self._queued_bytes // max(self._uploads, 1)))
