"""Splits the stream of ``read_bodies`` into single bodies."""

from __future__ import annotations

from collections.abc import AsyncIterator

from sos.tools.backup.body_reader import Piece, Unreadable


async def next_body(items: AsyncIterator[Piece | Unreadable]) -> AsyncIterator[Piece | Unreadable]:
    """Yield the items of the next body. The caller must consume all of them."""
    async for item in items:
        yield item
        if isinstance(item, Unreadable) or item.is_last:
            return


async def whole_body(items: AsyncIterator[Piece | Unreadable], bytes_max: int) -> bytes | None:
    """Return the next body, or None if it is unreadable or longer than ``bytes_max``."""
    data: bytes | None = b""
    async for item in next_body(items):
        if data is None or isinstance(item, Unreadable) or len(data) + len(item.data) > bytes_max:
            data = None
        else:
            data += item.data
    return data
