"""The final read: reads the keys of a cell through every endpoint after all writes have ended."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Iterable, Sequence

from sos.tools.prove.properties import contradicts_writes
from sos.tools.prove.recording import Cell
from sos.tools.prove.s3 import OutcomeKind
from sos.tools.prove.workload import Client


async def run_final_read(
    readers: Sequence[Client], cell: Cell, *, seconds_max: float, pause_s: float
) -> None:
    """Read every key through each of ``readers``, and repeat after ``pause_s`` if data seems lost.

    ``seconds_max`` bounds the retries of one reader whose endpoint is failing.
    """
    keys = sorted({op.key for op in cell.ops if op.key in cell.keys})
    await asyncio.gather(*(_read_keys(one, cell, keys, seconds_max) for one in readers))
    if await asyncio.to_thread(_is_something_lost, cell):
        cell.wake()
        await asyncio.sleep(pause_s)
        await asyncio.gather(*(_read_keys(one, cell, keys, seconds_max) for one in readers))


async def _read_keys(reader: Client, cell: Cell, keys: Iterable[str], seconds_max: float) -> None:
    """Read each key until it gets a definite response. A failing key moves to the end."""
    end = time.monotonic() + seconds_max
    left = deque(keys)
    while left:
        is_over = time.monotonic() > end
        outcome = await reader.get(cell, left[0], is_final_read=True)
        if outcome.fate is OutcomeKind.DEFINITE:
            left.popleft()
        elif is_over:
            return
        else:
            left.rotate(-1)


def _is_something_lost(cell: Cell) -> bool:
    """Whether a key is unreadable, or the final read shows a loss that no refused write
    explains.
    """
    if cell.unread() or any(cell.lost_with_bucket()) or any(cell.lost_copies()):
        return True
    history = cell.history()
    return contradicts_writes(history) and contradicts_writes([*history, *cell.refused()])
