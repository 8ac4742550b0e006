"""Handles a read that finds the local catalog corrupt.

A corrupt inline body is fetched from another member and written back, and the node keeps running.
Any other corruption is reported to the core, which stops the node as it does after an I/O error.
The request that found the corruption is first answered from another member, where that is possible.
"""

from __future__ import annotations

import asyncio
from contextlib import contextmanager
from traceback import clear_frames
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

from sos.base.errors import Corruption, CorruptRow, NodeUnavailable, Unavailable
from sos.catalog.integrity.row_repair import inline_body_error

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Container, Iterator

    from sos.link import Barrier

T = TypeVar("T")
DRAIN_S: Final = 0.5  # long enough to send a response with a small body
# A busy node is never idle, so the wait is bounded. It covers the 4 s timeout of a peer read.
_DRAIN_CHECKS_MAX: Final = 10


class RepairLink(Protocol):
    """The part of ``sos.link.CoreLink`` that repair uses."""

    async def barrier(self) -> Barrier: ...

    def report_damage(self, text: str) -> None: ...

    def restore_row(self, row_key: bytes, original: bytes) -> None: ...


class ReadRepair:
    """Repairs corrupt inline bodies, and reports all other corruption."""

    def __init__(
        self,
        link: RepairLink,
        find_original: Callable[[CorruptRow], Awaitable[bytes]] | None,
        drain_s: float,
    ) -> None:
        """``find_original`` fetches the intact value of a row from another member.

        ``drain_s`` is how long the gateway must be idle before a delayed report is sent.
        """
        self._link = link
        self._find_original = find_original
        self._drain_s = drain_s
        # These count the waits of client requests for the cluster or for another member.
        self._waits_begun = self._waits_ended = 0

    async def restore(self, error: Corruption, tried: Container[bytes]) -> bytes | None:
        """Repair the row if it is an inline body and not in ``tried``, and return its key.

        Returns None if nothing was repaired. Raises: Unavailable.
        """
        # The frames refer to the view, which would hold its reader slot during the peer request.
        clear_frames(error.__traceback__)
        bad = inline_body_error(error)
        if bad is None or bad.row_key in tried or self._find_original is None:
            return None
        with self._in_flight():
            try:
                original = await self._find_original(bad)
            except Unavailable:
                return None
            self._link.restore_row(bad.row_key, original)
            await self._link.barrier()
        return bad.row_key

    async def fall_back(self, fallback: Callable[[], Awaitable[T]] | None, error: Corruption) -> T:
        """Answer the read through ``fallback``, then report ``error``. Raises: Unavailable."""
        if fallback is None:
            raise self.report(error) from error
        try:
            with self._in_flight():
                return await fallback()
        finally:
            # Corruption beyond a single row may hide stale rows with valid checksums.
            checks_max = _DRAIN_CHECKS_MAX if isinstance(error, CorruptRow) else 1
            self._report_when_idle(str(error), checks_max)

    def report(self, error: Corruption) -> Unavailable:
        """Report the corruption to the core now, and return the error to raise in its place."""
        self._link.report_damage(str(error))
        return NodeUnavailable("the catalog of this node is damaged")

    async def track(self, answer: Awaitable[T]) -> T:
        """Await ``answer`` for a client. A delayed report waits for it."""
        # Every request passes here, so this avoids the cost of ``_in_flight``.
        self._waits_begun += 1
        try:
            return await answer
        finally:
            self._waits_ended += 1

    @contextmanager
    def _in_flight(self) -> Iterator[None]:
        self._waits_begun += 1
        try:
            yield
        finally:
            self._waits_ended += 1

    def _report_when_idle(self, text: str, checks_max: int) -> None:
        """The report stops the node, so wait for in-flight responses first."""
        ended = self._waits_ended

        def check() -> None:
            if self._waits_begun == ended or checks_max == 1:
                self._link.report_damage(text)
            else:
                self._report_when_idle(text, checks_max - 1)

        asyncio.get_running_loop().call_later(self._drain_s, check)
