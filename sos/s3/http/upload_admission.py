"""How the uploads of one gateway share its memory on their way in, before disks and members have their turn.

A few take a block each while the last one is hashed and sent on. Of many each keeps only what one look at its socket brought,
and they go on by turns. A turn never waits for a client, so whoever sends is served, however many do not.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from concurrent.futures import Executor
from contextlib import AbstractContextManager, contextmanager
from typing import Final

from sos.base.limits import BLOCK_BYTES, KIB, MIB
from sos.host.memory_sizes import MemoryBudget

_QUEUED_BYTES: Final = 32 * MIB  # received, and waiting for a turn, of all uploads
_QUEUED_BYTES_MIN: Final = 128 * KIB  # of one; a look at the socket brings up to twice as much
_DOCUMENT_COPIES: Final = 8  # as text, values, command and frames, in gateway and core
_TURNS: Final = 16  # each holds up to two blocks


class Intake:
    """The uploads that a gateway is reading."""

    def __init__(self, executor: Executor, budget_bytes: int = 4 * _QUEUED_BYTES) -> None:
        """``executor`` hashes large blocks. ``budget_bytes``: for uploads in all; half of it is used here."""
        self.executor = executor
        self.turns = asyncio.Semaphore(max(1, min(_TURNS, budget_bytes // 4 // (2 * BLOCK_BYTES))))
        self._queued_bytes = min(_QUEUED_BYTES, budget_bytes // 4)
        self._uploads = 0
        self._documents = MemoryBudget(budget_bytes // _DOCUMENT_COPIES)

    @contextmanager
    def upload(self) -> Iterator[None]:
        """For as long as a body is read."""
        self._uploads += 1
        try:
            yield
        finally:
            self._uploads -= 1

    def document(self, size_bytes: int) -> AbstractContextManager[None]:
        """For as long as a command waits that is as large as its document; one alone always may. Raises: QueueFull."""
        return self._documents.admit(size_bytes, "document")

    @property
    def queue_bytes(self) -> int:
        """How much one upload may gather before its turn."""
        return max(_QUEUED_BYTES_MIN, min(BLOCK_BYTES, self._queued_bytes // max(self._uploads, 1)))
