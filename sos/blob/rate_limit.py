"""Whoever copies blobs that nobody waits for asks for a turn before each piece."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

Pace = Callable[[int], Awaitable[None]]  # waits for the turn of so many bytes
Lull = Callable[[], Awaitable[None]]  # waits, briefly, for a moment in which no client does


async def at_once(size_bytes: int) -> None:
    """No pace."""


async def any_moment() -> None:
    """No clients."""
