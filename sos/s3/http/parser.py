"""Parses HTTP/1.1 request heads and chunked transfers, and renders response heads. Pure.

SOS does not use an HTTP library here, for three reasons. S3 prescribes the response to each
malformed request. Signatures need the target and the headers exactly as they were sent. And a
request takes about a third of the CPU time that it takes with the library.

Where RFC 9112 leaves a choice, the parser is strict, so that no proxy can read a message
differently.
"""

import re
from collections.abc import Iterable
from typing import Final

from msgspec import Struct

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
_USUAL_METHODS: Final = frozenset({"GET", "HEAD", "PUT", "POST", "DELETE"})
_BLANKS: Final = " \t"
_REPEAT_ERRORS: Final = {
    "host": "a request needs exactly one Host header",
    "content-length": "Content-Length is repeated",
}
_CHUNK_SIZE = re.compile(rb"[0-9A-Fa-f]{1,15}")
_NAMES_MAX: Final = 512  # bounds the cache below, because clients choose the names
_names: dict[str, str] = {}  # caches the lower-case form of valid header names

_REASONS: Final = {
    100: "Continue",
    200: "OK",
    204: "No Content",
    206: "Partial Content",
    301: "Moved Permanently",
    302: "Found",
    303: "See Other",
    304: "Not Modified",
    307: "Temporary Redirect",
    308: "Permanent Redirect",
    400: "Bad Request",
    403: "Forbidden",
    404: "Not Found",
    405: "Method Not Allowed",
    409: "Conflict",
    410: "Gone",
    411: "Length Required",
    412: "Precondition Failed",
    416: "Requested Range Not Satisfiable",
    500: "Internal Server Error",
    501: "Not Implemented",
    503: "Service Unavailable",
}
_STATUS_LINES: Final = {code: f"HTTP/1.1 {code} {text}\r\n" for code, text in _REASONS.items()}
CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"


class WireError(Exception):
    """The client violated HTTP. The server responds with a 400 and closes the connection.

    ``too_large`` distinguishes an exceeded size limit from a syntax error.
    """

    def __init__(self, message: str, *, too_large: bool = False) -> None:
        super().__init__(message)
        self.too_large = too_large


class WireHead(Struct, frozen=True):
    """A parsed request line and headers. The raw bytes are kept, because signatures cover them."""

    method: str
    target: bytes  # as sent, undecoded
    # Names are in lower case. Values are decoded as UTF-8, or else Latin-1. Repeats are joined.
    headers: dict[str, str]
    header_lines: list[str]  # as sent, decoded as Latin-1; see ``raw_headers``
    head_bytes: int
    content_length: int | None
    chunked: bool
    keep_alive: bool  # always False for HTTP/1.0
    expects_continue: bool


def parse_head(head: bytes) -> WireHead:
    """Parse a head without its final blank line.

    Raises: WireError for anything that RFC 9112 forbids or lets a server reject: obsolete line
    folding, a bare CR or LF, whitespace before the colon, both length headers, or a repeated
    length.
    """
    request_line, *lines = head.decode("latin-1").split("\r\n")
    if len(head.translate(None, _CONTROLS)) != len(head) - 2 * len(lines):
        raise WireError("the head holds a control character")
    method, target, is_1_1 = _parse_request_line(request_line)
    # Framing is decided on these Latin-1 values, so that Unicode spaces and letters cannot pass as
    # ASCII.
    sent: dict[str, str] = {}
    for line in lines:
        name, colon, text = line.partition(":")
        lower = _names.get(name) or _learn_name(name)
        if not colon:
            raise WireError("a header line has no colon")
        if lower not in sent:
            sent[lower] = text.strip(_BLANKS)
        elif lower in _REPEAT_ERRORS:
            raise WireError(_REPEAT_ERRORS[lower])
        else:
            sent[lower] += "," + text.strip(_BLANKS)
    if is_1_1 and "host" not in sent:
        raise WireError(_REPEAT_ERRORS["host"])
    length = _parse_length(sent["content-length"]) if "content-length" in sent else None
    chunked = "transfer-encoding" in sent
    if chunked and (not is_1_1 or sent["transfer-encoding"].lower() != "chunked"):
        raise WireError("Transfer-Encoding is not a single chunked")
    if chunked and length is not None:
        raise WireError("Content-Length and Transfer-Encoding together")
    keep_alive = is_1_1 and not ("connection" in sent and _lists(sent["connection"], "close"))
    expects_continue = is_1_1 and "expect" in sent and _lists(sent["expect"], "100-continue")
    headers = sent if head.isascii() else _decode_headers(lines)
    return WireHead(
        method, target, headers, lines, len(head), length, chunked, keep_alive, expects_continue
    )


def raw_headers(header_lines: list[str]) -> list[tuple[str, bytes]]:
    """Return each header's name in lower case, and its value trimmed but otherwise as sent."""
    parts = (line.partition(":") for line in header_lines)
    return [(name.lower(), text.strip(_BLANKS).encode("latin-1")) for name, _, text in parts]


def decode_value(raw: bytes) -> str:
    """Decode a header's value as UTF-8, or else as Latin-1."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw.decode("latin-1")


def trim_value(name: str, text: str) -> str:
    """Remove the white space around a value, except Unicode spaces that belong to a user's text.

    Signers omit these spaces, so anybody could add one to void a signed ``attachment`` or ``*``.
    """
    if name.startswith("x-amz-meta-"):
        return text.strip(_BLANKS)
    ends_in_parameter = name == "content-disposition" and "=" in text
    return text.lstrip() if ends_in_parameter else text.strip()


def _decode_headers(header_lines: list[str]) -> dict[str, str]:
    """Decode each value, and join repeated headers."""
    headers: dict[str, str] = {}
    for name, raw in raw_headers(header_lines):
        text = trim_value(name, decode_value(raw))
        headers[name] = f"{headers[name]},{text}" if name in headers else text
    return headers


def cannot_be_head(start: bytes | bytearray) -> bool:
    """Whether ``start`` cannot begin a valid head, as with another protocol or bare LF line ends.

    Such a client is waiting for a response, and should get it before the head's deadline.
    """
    if not start or start.startswith(b"\r"):
        return False
    newline = start.find(b"\n", 0, REQUEST_LINE_BYTES_MAX)
    return _TOKEN.match(start) is None or newline == 0 or (newline > 0 and start[newline - 1] != 13)


def _parse_request_line(line: str) -> tuple[str, bytes, bool]:
    """Return the method, the target, and whether the version is 1.1 (RFC 9112, 3).

    The caller has rejected all control characters except HTAB.
    """
    if len(line) > REQUEST_LINE_BYTES_MAX:
        raise WireError("the request line is too long", too_large=True)
    parts = line.split(" ")
    if len(parts) != 3:
        raise WireError("the request line is not: method, target, version")
    method, target, version = parts
    if version not in ("HTTP/1.1", "HTTP/1.0"):
        raise WireError("not HTTP/1.x")
    if method not in _USUAL_METHODS and _TOKEN.fullmatch(method.encode("latin-1")) is None:
        raise WireError("the method is not a token")
    if not target or "\t" in target:
        raise WireError("the request target holds a control character")
    return method, target.encode("latin-1"), version == "HTTP/1.1"


def _learn_name(name: str) -> str:
    if _TOKEN.fullmatch(name.encode("latin-1")) is None:
        raise WireError("a header name is not a token")
    lower = name.lower()
    if len(name) <= 64:
        if len(_names) >= _NAMES_MAX:
            _names.clear()
        _names[name] = lower
    return lower


def _parse_length(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) <= _LENGTH_DIGITS_MAX):
        raise WireError("Content-Length is not a number")
    return int(text)


def _lists(text: str, token: str) -> bool:
    """Whether a comma-separated header value has ``token``, in any case."""
    text = text.lower()
    return token in text and token in [listed.strip(_BLANKS) for listed in text.split(",")]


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
            line = self._line
            self._line = b""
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


def render_head(status: int, headers: Iterable[tuple[str, str]], own_lines: str = "") -> bytes:
    """Render a response head. Control characters are rejected to prevent response splitting.

    ``own_lines`` are preformatted headers, each with its CRLF. They are not checked, and so must
    contain no client input.
    """
    lines = [*map(": ".join, headers), ""]
    flat = "".join(lines)
    # isprintable() is fast and true for nearly every head. The regular expression checks the rest.
    if not flat.isprintable() and _CONTROL_TEXT.search(flat) is not None:
        raise ValueError("a response header holds a control character")
    status_line = _STATUS_LINES.get(status) or f"HTTP/1.1 {status} Unknown\r\n"
    text = "\r\n".join(lines)
    return f"{status_line}{own_lines}{text}\r\n".encode("utf-8", "replace")
