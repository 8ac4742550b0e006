"""Notices when a gateway refuses all uploads, whatever the cause.

The evidence is a *series* of 500 and 503 responses to uploads, which any successful upload ends. A
busy gateway that sheds load therefore reports nothing. Bodies that need a blob have a series of
their own, because inline bodies take another path and may still succeed.

Clients give up, and load balancers avoid a failing node. While a series is open and no client is
refused, the gateway therefore tries an upload itself. That keeps a lasting fault in the status, and
removes one that has ended.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec import Struct

from sos.base.errors import BodyDoesNotFit, NodeFull, StorageFull, Unavailable
from sos.base.limits import BODY_IDLE_S_MAX, INLINE_BYTES_MAX
from sos.base.reporting.refused_uploads import RefusedUploads
from sos.base.timing.clock import Clock
from sos.s3.error_map import unavailable_error
from sos.s3.errors import S3Error
from sos.s3.http.parser import WireHead
from sos.s3.http.request_body import RequestBody
from sos.s3.request_log import RequestRecord

# Copies do not count, because they can also fail because of their source.
_UPLOADS: Final = frozenset({"PutObject", "UploadPart", "PostObject"})
_FAILURES: Final = (500, 503)
# A series is reported from this length on. Elections and disk stalls stay below it.
REFUSALS_MIN: Final = 3
DURATION_S_MIN: Final = 30.0
CHECK_S: Final = 10.0


class _Series(Struct):
    began_at: float
    last_at: float = 0.0
    count: int = 0
    has_inline: bool = False  # An inline body was refused too.


class _Running(Struct):
    body: RequestBody
    began_at: float
    seen_bytes: int | None = None  # At the previous check.


class UploadHealth:
    """Follows the outcomes of one gateway's uploads."""

    def __init__(self, clock: Clock, gateway: int | None = None) -> None:
        """``gateway`` is the number to report, if the node has several gateways."""
        self._clock = clock
        self._gateway = gateway
        self.has_series = False  # While this is False, ``succeeded`` has no effect.
        self._of_all: _Series | None = None
        self._of_blobs: _Series | None = None
        self._reason = ""
        self._lacks_space = False
        self._running: dict[RequestRecord, _Running] = {}
        self._has_refused = asyncio.Event()

    def began(self, record: RequestRecord, body: RequestBody) -> None:
        """Follow a request whose body is still arriving. The caller must call ``ended``."""
        self._running[record] = _Running(body, self._clock.monotonic())

    def ended(self, record: RequestRecord) -> None:
        self._running.pop(record, None)

    def succeeded(self, record: RequestRecord, wire: WireHead) -> None:
        """Note the success of any request."""
        if record.operation in _UPLOADS:
            self._of_all = None
            if _needs_blob(wire):
                self._of_blobs = None
            self.has_series = self._of_blobs is not None

    def failed(
        self, record: RequestRecord, wire: WireHead, answer: S3Error, cause: Exception
    ) -> None:
        """Note the failure of any request. A client's own mistake or size does not count."""
        if record.operation in _UPLOADS and not isinstance(cause, BodyDoesNotFit):
            self._count(answer, cause, needs_blob=_needs_blob(wire))

    def report(self) -> RefusedUploads | None:
        """Return the lasting refusal of uploads, if there is one."""
        for series in filter(None, (self._of_all, self._of_blobs)):
            duration_s = series.last_at - series.began_at
            if series.count >= REFUSALS_MIN and duration_s >= DURATION_S_MIN:
                return RefusedUploads(
                    duration_s=round(duration_s),
                    reason=self._reason,
                    only_blobs=not series.has_inline,
                    lacks_space=self._lacks_space,
                    gateway=self._gateway,
                )
        return None

    async def check_forever(self, try_upload: Callable[[], Awaitable[None]]) -> None:
        """Review each series until it ends. ``try_upload`` writes a blob, or raises Unavailable."""
        while True:
            await self._has_refused.wait()
            await asyncio.sleep(CHECK_S)
            await self.check(try_upload)

    async def check(self, try_upload: Callable[[], Awaitable[None]]) -> None:
        """Decide whether an open series continues, when no client's upload shows it."""
        if not self.has_series or self._is_receiving_long_upload():
            self._end_series()
        elif self._is_quiet():
            try:
                await try_upload()
            except Unavailable as error:
                self._count(unavailable_error(error), error, needs_blob=True)
            else:
                self._end_series()

    def _is_quiet(self) -> bool:
        """Whether an open series has had no new refusal since the previous check."""
        now = self._clock.monotonic()
        open_series = filter(None, (self._of_all, self._of_blobs))
        return any(now - series.last_at >= CHECK_S for series in open_series)

    def _is_receiving_long_upload(self) -> bool:
        """Whether a long upload is making progress. Such uploads can fill a gateway for minutes."""
        now = self._clock.monotonic()
        is_receiving = False
        for record, running in self._running.items():
            received_bytes = running.body.received_bytes
            has_advanced = running.seen_bytes not in (None, received_bytes)
            is_long = now - running.began_at >= BODY_IDLE_S_MAX  # A stuck upload has ended by then.
            is_receiving |= has_advanced and is_long and record.operation in _UPLOADS
            running.seen_bytes = received_bytes
        return is_receiving

    def _end_series(self) -> None:
        self._of_all = self._of_blobs = None
        self.has_series = False
        self._has_refused.clear()

    def _count(self, answer: S3Error, cause: Exception, *, needs_blob: bool) -> None:
        if answer.status not in _FAILURES:
            return
        now = self._clock.monotonic()
        self.has_series = True
        self._of_all = self._of_all or _Series(now)
        if needs_blob:
            self._of_blobs = self._of_blobs or _Series(now)
        for series in filter(None, (self._of_all, self._of_blobs if needs_blob else None)):
            series.last_at = now
            series.count += 1
            series.has_inline |= not needs_blob
        self._reason = answer.message
        self._lacks_space = isinstance(cause, StorageFull | NodeFull)
        self._has_refused.set()


def _needs_blob(wire: WireHead) -> bool:
    decoded = wire.headers.get("x-amz-decoded-content-length", "")
    if decoded.isascii() and decoded.isdecimal() and len(decoded) < 20:
        return int(decoded) > INLINE_BYTES_MAX
    return wire.chunked or (wire.content_length or 0) > INLINE_BYTES_MAX
