"""Parses HTTP/1.1 request heads and chunked transfers, and renders response heads. Pure.

SOS does not use an HTTP library here, for three reasons. S3 prescribes the response to each
malformed request. Signatures need the target and the headers exactly as they were sent. And a
request takes about a third of the CPU time that it takes with the library.

Where RFC 9112 leaves a choice, the parser is strict, so that no proxy can read a message
differently.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from sos.base.limits import HEADER_BYTES_MAX, KIB, REQUEST_LINE_BYTES_MAX

# A head over HEADER_BYTES_MAX is still read to its end, so that the connection stays usable after
# the error response. A head over this limit closes the connection.
HEAD_BYTES_MAX: Final = REQUEST_LINE_BYTES_MAX + 8 * HEADER_BYTES_MAX
CHUNK_LINE_BYTES_MAX: Final = 4 * KIB  # one size line or trailer line of a chunked transfer
TRAILER_BYTES_MAX: Final = 8 * KIB  # trailer section of a chunked transfer
# Each chunk costs microseconds of CPU time, even before authentication. Beyond this many chunks,
# their mean size must reach the minimum below.
_CHUNKS_FREE: Final = 4096
_CHUNK_BYTES_MEAN_MIN: Final = 32
_LENGTH_DIGITS_MAX: Final = 19  # below 2**63

_TOKEN = re.compile(rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")
# All control characters except HTAB.
_CONTROLS: Final = bytes(code for code in (*range(32), 127) if code != 9)
_CONTROL_TEXT = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_TARGET_FORBIDDEN: Final = bytes((*range(33), 127))
_CHUNK_SIZE = re.compile(rb"[0-9A-Fa-f]{1,15}")
_NAMES_MAX: Final = 512  # bounds the cache below, because clients choose the names
_names: dict[bytes, str] = {}  # caches the lower-case form of valid header names

REASONS: Final = {
    100: "Continue",
    200: "OK",
    204: "No Content",
    206: "Partial Content",
    303: "See Other",
    304: "Not Modified",
    400: "Bad Request",
    403: "Forbidden",
    404: "Not Found",
    405: "Method Not Allowed",
    409: "Conflict",
    411: "Length Required",
    412: "Precondition Failed",
    416: "Requested Range Not Satisfiable",
    500: "Internal Server Error",
    501: "Not Implemented",
    503: "Service Unavailable",
}
CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"


class WireError(Exception):
    """The client violated HTTP. The server responds with a 400 and closes the connection.

    ``too_large`` distinguishes an exceeded size limit from a syntax error.
    """

    def __init__(self, message: str, *, too_large: bool = False) -> None:
        super().__init__(message)
        self.too_large = too_large


class WireHead(NamedTuple):
    """A parsed request line and headers. The raw bytes are kept, because signatures cover them."""

    method: str
    target: bytes  # as sent, undecoded
    # Names are in lower case. Values are decoded as UTF-8, or else Latin-1. Repeats are joined.
    headers: dict[str, str]
    raw_headers: list[tuple[str, bytes]]  # values trimmed, otherwise as sent, in order
    head_bytes: int
    content_length: int | None
    chunked: bool
    keep_alive: bool  # always False for HTTP/1.0
    expects_continue: bool

    @property
    def has_body(self) -> bool:
        return self.chunked or bool(self.content_length)


def parse_head(head: bytes) -> WireHead:
    """Parse a head without its final blank line.

    Raises: WireError for anything that RFC 9112 forbids or lets a server reject: obsolete line
    folding, a bare CR or LF, whitespace before the colon, both length headers, or a repeated
    length.
    """
    lines = head.split(b"\r\n")
    if len(head.translate(None, _CONTROLS)) != len(head) - 2 * (len(lines) - 1):
        raise WireError("the head holds a control character")
    method, target, is_1_1 = _parse_request_line(lines[0])
    headers: dict[str, str] = {}
    raw_headers: list[tuple[str, bytes]] = []
    length: int | None = None
    host_count = 0
    chunked = expects_continue = False
    keep_alive = is_1_1
    for line in lines[1:]:
        name, colon, value = line.partition(b":")
        lower = _names.get(name) or _learn_name(name)
        if not colon:
            raise WireError("a header line has no colon")
        value = value.strip(b" \t")
        raw_headers.append((lower, value))
        try:
            text = value.decode().strip()
        except UnicodeDecodeError:
            text = value.decode("latin-1").strip()
        headers[lower] = f"{headers[lower]},{text}" if lower in headers else text
        if lower not in _FRAMING:
            continue
        # Check the framing headers as bytes, so that Unicode digits and letters cannot pass as
        # ASCII.
        if lower == "host":
            host_count += 1
        elif lower == "content-length":
            if length is not None:
                raise WireError("Content-Length is repeated")
            length = _parse_length(value)
        elif lower == "transfer-encoding":
            if chunked or not is_1_1 or value.lower() != b"chunked":
                raise WireError("Transfer-Encoding is not a single chunked")
            chunked = True
        elif lower == "connection":
            keep_alive = keep_alive and not _asks_to_close(value)
        else:
            expects_continue = expects_continue or value.lower() == b"100-continue"
    if host_count != 1 and (is_1_1 or host_count):
        raise WireError("a request needs exactly one Host header")
    if chunked and length is not None:
        raise WireError("Content-Length and Transfer-Encoding together")
    return WireHead(
        method=method,
        target=target,
        headers=headers,
        raw_headers=raw_headers,
        head_bytes=len(head),
        content_length=length,
        chunked=chunked,
        keep_alive=keep_alive,
        expects_continue=expects_continue and is_1_1,
    )


def cannot_be_head(start: bytes | bytearray) -> bool:
    """Whether ``start`` cannot begin a valid head, as with another protocol or bare LF line ends.

    Such a client is waiting for a response, and should get it before the head's deadline.
    """
    if not start or start.startswith(b"\r"):
        return False
    newline = start.find(b"\n", 0, REQUEST_LINE_BYTES_MAX)
    return _TOKEN.match(start) is None or newline == 0 or (newline > 0 and start[newline - 1] != 13)


_FRAMING: Final = frozenset({"host", "content-length", "transfer-encoding", "connection", "expect"})


def _parse_request_line(line: bytes) -> tuple[str, bytes, bool]:
    """Return the method, the target, and whether the version is 1.1 (RFC 9112, 3)."""
    if len(line) > REQUEST_LINE_BYTES_MAX:
        raise WireError("the request line is too long", too_large=True)
    parts = line.split(b" ")
    if len(parts) != 3:
        raise WireError("the request line is not: method, target, version")
    method, target, version = parts
    if version not in (b"HTTP/1.1", b"HTTP/1.0"):
        raise WireError("not HTTP/1.x")
    if _TOKEN.fullmatch(method) is None:
        raise WireError("the method is not a token")
    if not target or len(target.translate(None, _TARGET_FORBIDDEN)) != len(target):
        raise WireError("the request target holds a control character")
    return method.decode("ascii"), target, version == b"HTTP/1.1"


def _learn_name(name: bytes) -> str:
    if _TOKEN.fullmatch(name) is None:
        raise WireError("a header name is not a token")
    lower = name.decode("ascii").lower()
    if len(name) <= 64:
        if len(_names) >= _NAMES_MAX:
            _names.clear()
        _names[name] = lower
    return lower


def _parse_length(value: bytes) -> int:
    if not (value.isdigit() and len(value) <= _LENGTH_DIGITS_MAX):
        raise WireError("Content-Length is not a number")
    return int(value)


def _asks_to_close(value: bytes) -> bool:
    return b"close" in {token.strip(b" \t").lower() for token in value.split(b",")}


class TransferDecoder:
    """An incremental decoder for ``Transfer-Encoding: chunked`` (RFC 9112, 7.1)."""

    __slots__ = ("_credit_bytes", "_line", "_remaining", "_state", "_trailer_bytes", "finished")

    def __init__(self) -> None:
        self.finished = False
        self._state = "size"
        self._line = b""  # the incomplete current line
        self._remaining = 0
        self._trailer_bytes = 0
        self._credit_bytes = _CHUNKS_FREE * _CHUNK_BYTES_MEAN_MIN

    def feed(self, data: bytes) -> tuple[list[bytes], bytes]:
        """Return the body bytes in ``data`` and, once ``finished``, the bytes after the message.

        Raises: WireError if the framing is invalid.
        """
        out: list[bytes] = []
        position = 0
        size = len(data)
        while position < size and not self.finished:
            if self._state == "data":
                piece = data[position : position + self._remaining]
                out.append(piece)
                position += len(piece)
                self._remaining -= len(piece)
                if not self._remaining:
                    self._state = "end"
                continue
            position = self._feed_line(data, position)
        return out, data[position:]

    def _feed_line(self, data: bytes, position: int) -> int:
        end = data.find(b"\n", position)
        stop = len(data) if end < 0 else end + 1
        self._line += data[position:stop]
        if len(self._line) > CHUNK_LINE_BYTES_MAX:
            raise WireError("a chunk line is too long")
        if end >= 0:
            line, self._line = self._line, b""
            if not line.endswith(b"\r\n"):
                raise WireError("a chunk line does not end in CRLF")
            self._on_line(line[:-2])
        return stop

    def _on_line(self, line: bytes) -> None:
        if self._state == "size":
            # Chunk extensions and whitespace are rejected too. No S3 client sends them, and proxies
            # disagree about where they end.
            if _CHUNK_SIZE.fullmatch(line) is None:
                raise WireError("a chunk size is not just a hexadecimal number")
            self._remaining = int(line, 16)
            self._credit_bytes += self._remaining - _CHUNK_BYTES_MEAN_MIN
            if self._credit_bytes < 0:
                raise WireError("the chunks are too small")
            self._state = "data" if self._remaining else "trailer"
        elif self._state == "end":
            if line:
                raise WireError("a chunk is longer than its size")
            self._state = "size"
        else:
            self._trailer_bytes += len(line)
            if self._trailer_bytes > TRAILER_BYTES_MAX:
                raise WireError("the trailer section is too long")
            self.finished = not line


def render_head(status: int, headers: list[tuple[str, str]], own_lines: str = "") -> bytes:
    """Render a response head. Control characters are rejected to prevent response splitting.

    ``own_lines`` are preformatted headers, each with its CRLF. They are not checked, and so must
    contain no client input.
    """
    lines = [f"{name}: {value}" for name, value in headers]
    flat = "".join(lines)
    # isprintable() is fast and true for nearly every head. The regular expression checks the rest.
    if not flat.isprintable() and _CONTROL_TEXT.search(flat) is not None:
        raise ValueError("a response header holds a control character")
    status_line = f"HTTP/1.1 {status} {REASONS.get(status, 'Unknown')}\r\n"
    text = "\r\n".join([*lines, "\r\n"])
    return f"{status_line}{own_lines}{text}".encode("utf-8", "replace")
