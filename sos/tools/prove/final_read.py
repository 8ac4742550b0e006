"""The last look: what every endpoint shows of a few keys when nobody writes any more."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Iterable, Sequence

from sos.tools.prove.properties import contradicts_writes
from sos.tools.prove.recording import Cell
from sos.tools.prove.s3 import Fate
from sos.tools.prove.workload import Client


async def take_last_look(
    lookers: Sequence[Client], cell: Cell, *, seconds_max: float, pause_s: float
) -> None:
    """Read all keys through each of ``lookers``; once more after ``pause_s`` if some are lost or cannot be read.

    ``seconds_max``: for one looker, where its endpoint has trouble.
    """
    keys = sorted({op.key for op in cell.ops if op.key in cell.keys})
    await asyncio.gather(*(_look(one, cell, keys, seconds_max) for one in lookers))
    if await asyncio.to_thread(_is_something_lost, cell):
        cell.wake()
        await asyncio.sleep(pause_s)
        await asyncio.gather(*(_look(one, cell, keys, seconds_max) for one in lookers))


async def _look(looker: Client, cell: Cell, keys: Iterable[str], seconds_max: float) -> None:
    """Until it was told of each; a key that has trouble waits for the others."""
    end = time.monotonic() + seconds_max
    left = deque(keys)
    while left:
        is_over = time.monotonic() > end
        outcome = await looker.get(cell, left[0], at_rest=True)
        if outcome.fate is Fate.TOLD:
            left.popleft()
        elif is_over:
            return
        else:
            left.rotate(-1)


def _is_something_lost(cell: Cell) -> bool:
    """As far as the last look can tell, and no refused write explains it. What cannot be read may be."""
    if cell.unread() or any(cell.lost_with_bucket()) or any(cell.lost_copies()):
        return True
    history = cell.history()
    return contradicts_writes(history) and contradicts_writes([*history, *cell.refused()])
