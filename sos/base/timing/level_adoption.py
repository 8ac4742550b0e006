"""Delays a write whose stored form depends on the feature level, while a cluster is new.

A node is ready up to half a second before its new cluster adopts a level.
"""

import asyncio
from collections.abc import Callable
from typing import Final

_POLL_S: Final = 0.05
_POLLS_MAX: Final = 100


async def await_first_level(is_adopting: Callable[[], bool]) -> None:
    """Wait until ``is_adopting`` returns False, or for five seconds at most."""
    for _ in range(_POLLS_MAX):
        if not is_adopting():
            return
        await asyncio.sleep(_POLL_S)
