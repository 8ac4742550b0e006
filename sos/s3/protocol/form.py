"""An incremental parser for browser forms (``multipart/form-data``). Pure.

The fields come first, followed by the file. Parts after the file are read and ignored, but a second
file is an error. The result does not depend on how the input is split. Sources: S3 API: POST
Object; RFC 7578; RFC 2046, 5.1.1.
"""

import re
from typing import Final
from urllib.parse import unquote

from sos.s3.errors import (
    InvalidArgument,
    MalformedPOSTRequest,
    MaxPostPreDataLengthExceededError,
)

FIELD_BYTES_MAX: Final = 20 * 1024  # all fields before the file together, with their headers
_BOUNDARY: Final = re.compile(r'boundary=(?:"([^"]{1,70})"|([^\s";,]{1,70}))', re.IGNORECASE)
_PARAMETER: Final = re.compile(r';\s*([\w*-]+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^";]*))')


def parse_boundary(content_type: str) -> bytes:
    """The boundary in a ``Content-Type``. Raises: MalformedPOSTRequest."""
    found = _BOUNDARY.search(content_type)
    if found is None:
        raise MalformedPOSTRequest
    return (found[1] or found[2]).encode()


class FormParser:
    """Collects a form's fields, and streams the bytes of its file.

    ``fields`` has lower-case names, and is complete once ``in_file`` is true. ``file_name`` is as
    the browser sent it.
    """

    def __init__(self, boundary: bytes) -> None:
        self.fields: dict[str, str] = {}
        self.file_name = ""
        self.in_file = False
        self.file_ended = False
        self._end = b"\r\n--" + boundary
        self._buffer = b"\r\n"  # so that a boundary at the very start looks like any other
        self._taken = 0  # the size of the fields so far
        self._begun = False
        self._part: tuple[str, str | None] | None = None  # the current field's name and file name

    def feed(self, data: bytes) -> list[bytes]:
        """Consume ``data``, and return the bytes in it that belong to the file.

        Raises: MalformedPOSTRequest, MaxPostPreDataLengthExceededError, InvalidArgument.
        """
        if self.file_ended:
            self._skip(data)
            return []
        self._buffer += data
        while not self.in_file:
            if not self._take_field():
                if self._taken + len(self._buffer) > FIELD_BYTES_MAX + len(self._end):
                    raise MaxPostPreDataLengthExceededError
                return []
        return self._take_file()

    def finish(self) -> None:
        """Check the end of the body. Raises: InvalidArgument (no file), MalformedPOSTRequest."""
        if self.file_ended:
            return
        if self.in_file or not self._begun:
            raise MalformedPOSTRequest
        if self._buffer.startswith(b"--"):
            raise _not_one_file("0")
        raise MalformedPOSTRequest

    def _take_field(self) -> bool:
        """Parse the next part in the buffer. Return False if there is no complete part."""
        if not self._begun:
            preamble, mark, rest = self._buffer.partition(self._end)
            if not mark:
                return False
            self._taken = len(preamble)  # It is ignored (RFC 2046, 5.1.1), but counts as a field.
            self._buffer = rest
            self._begun = True
        if self._buffer.startswith(b"--"):
            return False  # the end, without a file
        head, mark, rest = self._buffer.partition(b"\r\n\r\n")
        if not mark:
            return False
        if self._taken + len(head) > FIELD_BYTES_MAX:
            raise MaxPostPreDataLengthExceededError
        if self._part is None:
            self._part = parse_disposition(head)
        name, file_name = self._part
        if name == "file":
            self.file_name = file_name or ""
            self.in_file = True
            self._buffer = rest
            return True
        value, mark, rest = rest.partition(self._end)
        if not mark:
            return False
        self._part = None
        self._taken += len(self._buffer) - len(rest)
        if self._taken > FIELD_BYTES_MAX:
            raise MaxPostPreDataLengthExceededError
        try:
            self.fields.setdefault(name, value.decode())
        except UnicodeDecodeError as error:
            raise MalformedPOSTRequest from error
        self._buffer = rest
        return True

    def _take_file(self) -> list[bytes]:
        """Return the buffered file bytes, except for a tail that may begin the boundary."""
        content, mark, rest = self._buffer.partition(self._end)
        if mark:
            self.file_ended = True
            self._buffer = b""
            self._skip(self._end + rest)
            return [content] if content else []
        kept = len(self._end) - 1
        if len(self._buffer) <= kept:
            return []
        piece = self._buffer[:-kept]
        self._buffer = self._buffer[-kept:]
        return [piece]

    def _skip(self, data: bytes) -> None:
        """Scan the parts after the file, buffering only their headers.

        Raises: InvalidArgument for a second file.
        """
        self._buffer += data
        while True:
            _, mark, after = self._buffer.partition(self._end)
            if not mark:
                self._buffer = self._buffer[-(len(self._end) - 1) :]
                return
            if after.startswith(b"--"):
                self._buffer = mark + b"--"
                return
            head, blank, _ = after[:FIELD_BYTES_MAX].partition(b"\r\n\r\n")
            if not blank and len(after) < FIELD_BYTES_MAX:
                self._buffer = mark + after
                return
            if _is_file(head):
                raise _not_one_file("2")
            self._buffer = after


def _not_one_file(count: str) -> InvalidArgument:
    return InvalidArgument(
        "file", count, message="POST requires exactly one file upload per request."
    )


def _is_file(head: bytes) -> bool:
    try:
        return parse_disposition(head)[0] == "file"
    except MalformedPOSTRequest:
        return False


def parse_disposition(head: bytes) -> tuple[str, str | None]:
    """Return a part's lower-case name and its file name. Raises: MalformedPOSTRequest."""
    try:
        lines = head.decode().split("\r\n")
    except UnicodeDecodeError as error:
        raise MalformedPOSTRequest from error
    if lines[0]:  # nothing may follow the boundary on its line
        raise MalformedPOSTRequest
    for line in lines[1:]:
        name, colon, value = line.partition(":")
        if colon and name.strip().lower() == "content-disposition":
            found = {
                key.lower(): quoted.replace('\\"', '"') or token.strip()
                for key, quoted, token in _PARAMETER.findall(value)
            }
            if "name" in found:
                return found["name"].lower(), _file_name(found)
    raise MalformedPOSTRequest


def _file_name(parameters: dict[str, str]) -> str | None:
    """Return the file name. ``filename*`` (RFC 8187), which .NET sends, takes precedence."""
    charset, _, rest = parameters.get("filename*", "").partition("'")
    if charset.lower() == "utf-8":
        return unquote(rest.partition("'")[2])
    return parameters.get("filename")
