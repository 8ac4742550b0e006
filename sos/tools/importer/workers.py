"""Runs one step of an import for many items at once."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import TypeVar

from sos.base.errors import first_error

_Item = TypeVar("_Item")


async def for_each(
    items: Iterator[_Item], handle: Callable[[_Item], Awaitable[None]], parallel: int
) -> None:
    """Handle up to ``parallel`` items at once. The first error cancels the rest, and is raised."""

    async def work() -> None:
        for item in items:
            await handle(item)
            await asyncio.sleep(0)  # Lets Ctrl-C through.

    try:
        async with asyncio.TaskGroup() as tasks:
            for _ in range(parallel):
                tasks.create_task(work())
    except ExceptionGroup as group:
        raise first_error(group) from None
