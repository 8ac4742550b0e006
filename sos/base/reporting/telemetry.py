"""Structured logging: one line per event on stderr, as JSON or as text for a person.

A line has a stable dotted event name, and values appear only as fields, as in
``log.info("blob.write.done", blob=..., ms=...)``. Never log keys, signatures or bodies.
``exc_info=True`` adds the traceback of the current exception.

- ``error``: an operator must act.
- ``warning``: the node is degraded but handles the situation.
- ``info``: one line per request and per state change.
"""

import asyncio
import atexit
import io
import json
import logging
import os
import sys
import time
import traceback
from collections.abc import Callable, Collection, Mapping
from contextvars import ContextVar
from typing import Any, Final, TextIO

import msgspec

from sos.base.reporting.log_text import plain_value, text_line
from sos.base.reporting.priorities import with_priority
from sos.base.timing.clock import Clock

_LEVELS: Final = {"debug": 10, "info": 20, "warning": 30, "error": 40}
# While this is set, each line of the task carries it as ``request_id``.
REQUEST_ID: ContextVar[str] = ContextVar("sos_request_id", default="")
_SOON_S: Final = 0.05  # How long ``info_soon`` may buffer a line.
_SOON_LINES_MAX: Final = 200
_DEL: Final = 0x7F
_REPEAT_INTERVAL_S: Final = 60.0
_KINDS_MAX: Final = 256  # Per minute, so that remote clients can fill neither the log nor memory.
_EVENTS_MAX: Final = 1000  # Bounds the prefix cache, because libraries log arbitrary messages.

# The time, the event and the fields of a buffered line.
_Pending = tuple[float, str, dict[str, object]]


class Log:
    """Writes one line per event. Each process uses the single instance ``log``."""

    def __init__(self, *, stream: TextIO | None = None) -> None:
        self._stream = stream
        self._threshold = _LEVELS["info"]
        self._common: dict[str, object] = {}
        self._encode = json.JSONEncoder(default=plain_value).encode
        self._prefixes: dict[tuple[str, str], str] = {}
        self._soon: list[_Pending] = []
        self._second = -1
        self._second_text = ""
        self._is_text = False
        self._has_color = False
        self._hidden: Collection[str] = ()

    def set_format(self, log_format: str, *, routine: Collection[str] = ()) -> None:
        """Choose "json", "text", or "auto", which means text on a terminal and JSON elsewhere.

        With "auto", a terminal shows the ``routine`` events only at the debug level.
        """
        is_terminal = (self._stream or sys.stderr).isatty()
        self._hidden = routine if log_format == "auto" and is_terminal else ()
        self._is_text = log_format == "text" or (log_format == "auto" and is_terminal)
        is_plain = bool(os.environ.get("NO_COLOR")) or os.environ.get("TERM") == "dumb"
        self._has_color = is_terminal and not is_plain

    def configure(self, *, level: str, **common: object) -> None:
        """Set the lowest level to write and the fields that every line carries.

        Warnings and errors that libraries emit through ``logging`` are written in the same format.
        """
        self._threshold = _LEVELS[level]
        self._common = common
        self._prefixes.clear()
        atexit.register(self.flush)
        logging.basicConfig(handlers=[_Bridge(self)], level=logging.WARNING, force=True)

    def debug(self, event: str, /, **fields: object) -> None:
        self._write("debug", event, fields)

    def info(self, event: str, /, **fields: object) -> None:
        self._write("info", event, fields)

    def warning(self, event: str, /, **fields: object) -> None:
        self._write("warning", event, fields)

    def error(self, event: str, /, **fields: object) -> None:
        self._write("error", event, fields)

    def info_soon(self, event: str, fields: dict[str, object]) -> None:
        """Like ``info``, for frequent events. Lines are buffered briefly and keep their order.

        The lines are encoded together later, so the caller must not change ``fields``. The
        request id is not added.
        """
        if _LEVELS["info"] < self._threshold:
            return
        soon = self._soon
        soon.append((time.time(), event, fields))
        if len(soon) >= _SOON_LINES_MAX:
            self.flush()
        elif len(soon) == 1:
            try:
                asyncio.get_running_loop().call_later(_SOON_S, self.flush)
            except RuntimeError:
                self.flush()

    def flush(self) -> None:
        """Write the buffered lines."""
        if self._soon:
            self._emit(self._take_buffered())

    def is_enabled(self, level: str) -> bool:
        """Whether a line of ``level`` would be written. Use it to skip building costly fields."""
        return _LEVELS[level] >= self._threshold

    def _write(self, level: str, event: str, fields: dict[str, object]) -> None:
        if _LEVELS["debug" if event in self._hidden else level] < self._threshold:
            return
        if fields.pop("exc_info", False):
            fields = {"traceback": traceback.format_exc(), **fields}
        if request_id := REQUEST_ID.get():
            fields = {"request_id": request_id, **fields}
        earlier = self._take_buffered() if self._soon else ""
        line = self._line(time.time(), level, event, fields, self._encode)
        self._emit(earlier + with_priority(line, level, self._stream or sys.stderr))

    def _take_buffered(self) -> str:
        pending = self._soon
        self._soon = []
        encode = self._encode_scalars
        return "".join(
            [self._line(now, "info", event, fields, encode) for now, event, fields in pending]
        )

    def _line(
        self,
        now: float,
        level: str,
        event: str,
        fields: Mapping[str, object],
        encode: Callable[[object], str],
    ) -> str:
        second = int(now)
        if self._is_text:
            # The common fields are left out, because a person reads the log of one node.
            clock = time.strftime("%H:%M:%S", time.localtime(second))
            return text_line(clock, level, event, dict(fields), has_color=self._has_color)
        if second != self._second:
            self._second_text = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(second))
            self._second = second
        prefix = self._prefixes.get((level, event)) or self._make_prefix(level, event)
        rest = f", {encode(fields)[1:]}" if fields else "}"
        return f'{{"time": "{self._second_text}.{int(now * 1000) % 1000:03d}Z", {prefix}{rest}\n'

    def _encode_scalars(self, fields: object) -> str:
        """Like ``_encode``, but several times faster, for values that JSON has types for."""
        try:
            data = msgspec.json.format(msgspec.json.encode(fields), indent=0)
        except UnicodeEncodeError:  # a lone surrogate
            return self._encode(fields)
        # msgspec does not escape DEL and the characters above it, which can control a terminal.
        return data.decode() if data.isascii() and _DEL not in data else self._encode(fields)

    def _make_prefix(self, level: str, event: str) -> str:
        """Encode and cache the fields that all lines of an event share."""
        text = self._encode({"level": level, "event": event, **self._common})[1:-1]
        if len(self._prefixes) < _EVENTS_MAX:
            self._prefixes[level, event] = text
        return text

    def _emit(self, text: str) -> None:
        stream = self._stream or sys.stderr
        try:
            stream.write(text)
            stream.flush()
        except OSError, ValueError:
            return  # A closed log must not stop the node.


class _Bridge(logging.Handler):
    """Forwards records of ``logging`` to ``Log``. Their ``extra`` values become fields."""

    _KNOWN: Final = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}

    def __init__(self, log_: Log) -> None:
        super().__init__()
        self._log = log_

    def emit(self, record: logging.LogRecord) -> None:
        fields = {k: v for k, v in vars(record).items() if k not in self._KNOWN}
        if record.exc_info:
            fields["traceback"] = "".join(traceback.format_exception(*record.exc_info))
        write = self._log.error if record.levelno >= logging.ERROR else self._log.warning
        write(record.getMessage(), source=record.name, **fields)


log: Final = Log()


class RateLimitedLog:
    """Rate-limits warnings that remote parties can trigger: one per event and kind per minute."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._written: dict[tuple[str, str], float] = {}  # Ordered oldest first.
        self._muted_at = -_REPEAT_INTERVAL_S

    def warning(self, event: str, kind: str, /, **fields: object) -> None:
        """Log a warning, unless one of this event and kind was logged in the last minute.

        After ``_KINDS_MAX`` warnings in a minute, further kinds are dropped too, and one
        ``log.muted`` per minute reports that.
        """
        now = self._clock.monotonic()
        if now - self._written.get((event, kind), -_REPEAT_INTERVAL_S) < _REPEAT_INTERVAL_S:
            return
        self._written.pop((event, kind), None)
        if len(self._written) >= _KINDS_MAX:
            oldest, oldest_at = next(iter(self._written.items()))
            if now - oldest_at < _REPEAT_INTERVAL_S:  # A remote party is generating new kinds.
                if now - self._muted_at >= _REPEAT_INTERVAL_S:
                    self._muted_at = now
                    log.warning("log.muted", like=event, why="too many kinds within a minute")
                return
            del self._written[oldest]
        self._written[event, kind] = now
        log.warning(event, **fields)


class _LossyFile(io.FileIO):
    def write(self, data: Any, /) -> int:  # noqa: ANN401 - any buffer
        try:
            return super().write(data) or len(data)
        except OSError:
            return len(data)


def make_lossy() -> None:
    """Make this process and its forks discard output that cannot be written.

    Standard output and error may be on the disk that has just failed. Python keeps unwritten bytes
    and raises at every later flush, including the one at exit. A node would then fail to stop, or
    exit with the wrong code. Streams that other code has replaced are left alone.
    """
    if sys.stdout is sys.__stdout__ and sys.stdout is not None:
        sys.stdout = _lossy(sys.stdout)
    if sys.stderr is sys.__stderr__ and sys.stderr is not None:
        sys.stderr = _lossy(sys.stderr)


def _lossy(stream: TextIO) -> TextIO:
    """Return a stream on the same descriptor that ignores write errors, where possible."""
    if not isinstance(getattr(stream.buffer, "raw", stream.buffer), io.FileIO):
        return stream  # A Windows console takes text, and would garble UTF-8 bytes.
    file = _LossyFile(stream.fileno(), "w", closefd=False)
    return io.TextIOWrapper(
        io.BufferedWriter(file), stream.encoding, "backslashreplace", line_buffering=True
    )
