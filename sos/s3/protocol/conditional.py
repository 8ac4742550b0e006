"""Parses conditional and range headers, and evaluates them for reads. Pure.

A read's conditions are evaluated here (RFC 9110, 13.2.2), against a record that was fetched after a
read barrier. Conditions on writes and copy sources are only parsed here. The catalog evaluates them
when it applies the log entry.

A read of a missing key is a 404, whatever its conditions. Otherwise RFC 9110, 13.2.2 applies, with
times compared in whole seconds. An invalid date, a future ``If-Modified-Since``, a malformed range
and a list of ranges are all ignored.
"""

import re
from collections.abc import Callable, Mapping
from typing import Final

from msgspec import Struct

from sos.catalog.schema.model import ALWAYS, SOURCE_ALWAYS, CopySourceCondition, WriteCondition
from sos.s3.errors import (
    FeatureNotImplemented,
    InvalidArgument,
    InvalidPartNumber,
    InvalidRange,
    InvalidRequest,
    PreconditionFailed,
)
from sos.service.catalog_access.unless_etag import UnlessETag
from sos.shared.dates import parse_http_date

ANY: Final = "*"
PART_NUMBER_MAX: Final = 10_000
READ_CONDITIONS: Final = frozenset(
    {"if-match", "if-none-match", "if-modified-since", "if-unmodified-since", "if-range"}
)
SOURCE_PREFIX: Final = "x-amz-copy-source-if-"
_SOURCE_HEADERS: Final = tuple(
    f"{SOURCE_PREFIX}{end}" for end in ("match", "none-match", "modified-since", "unmodified-since")
)
_RANGE: Final = re.compile(r"bytes=[ \t]*(\d*)-(\d*)[ \t]*", re.ASCII | re.IGNORECASE)
_PART_NUMBER: Final = re.compile(r"\d{1,10}", re.ASCII)
_PAST_ANY_END: Final = 10**19
_DIGITS_MAX: Final = 19


# --- reads: request types -------------------------------------------------------------------------
class RangeFrom(Struct, frozen=True, kw_only=True):
    """The inclusive range ``bytes=first-last``. If ``last`` is None, it runs to the end."""

    text: str
    first: int
    last: int | None


class RangeSuffix(Struct, frozen=True, kw_only=True):
    """The range ``bytes=-length``, which selects the end of the object."""

    text: str
    length: int


class ReadConditions(Struct, frozen=True, kw_only=True):
    """The ``If-*``, ``Range`` and ``partNumber`` values of a GET or HEAD. None means not sent.

    ETags are unquoted. ``if_match`` omits weak ETags, which never match. ``if_range`` is an ETag or
    a time in seconds.
    """

    if_match: tuple[str, ...] | None = None
    if_none_match: tuple[str, ...] | None = None
    if_modified_since_s: int | None = None
    if_unmodified_since_s: int | None = None
    range: RangeFrom | RangeSuffix | None = None
    if_range: str | int | None = None
    part_number: int | None = None


UNCONDITIONAL: Final = ReadConditions()


# --- reads: result types --------------------------------------------------------------------------
class Full(Struct, frozen=True, kw_only=True):
    """A 200 response with the whole object."""


class Partial(Struct, frozen=True, kw_only=True):
    """A 206 response with the bytes ``[start, stop)``.

    ``shows_checksum`` is set in the case where AWS also sends the whole object's checksum.
    """

    start: int
    stop: int
    shows_checksum: bool = False


class NotModified(Struct, frozen=True, kw_only=True):
    """A 304 response."""


FULL: Final = Full()
NOT_MODIFIED: Final = NotModified()


def parse_read_conditions(headers: Mapping[str, str], params: Mapping[str, str]) -> ReadConditions:
    """Parse the conditions and the range of a GET or HEAD. Invalid dates and ranges are ignored.

    Raises: InvalidArgument (partNumber), InvalidRequest (partNumber with Range).
    """
    part_number = _parse_part_number(params["partNumber"]) if "partNumber" in params else None
    text = headers.get("range")
    if text is not None and part_number is not None:
        raise InvalidRequest(
            message="Cannot specify both Range header and partNumber query parameter"
        )
    wanted = _parse_range(text) if text is not None else None
    if wanted is None and part_number is None and READ_CONDITIONS.isdisjoint(headers):
        return UNCONDITIONAL
    if_range = headers.get("if-range")
    return ReadConditions(
        if_match=_etags(headers.get("if-match"), weak=False),
        if_none_match=_etags(headers.get("if-none-match"), weak=True),
        if_modified_since_s=_date(headers.get("if-modified-since")),
        if_unmodified_since_s=_date(headers.get("if-unmodified-since")),
        range=wanted,
        if_range=_parse_if_range(if_range) if if_range is not None else None,
        part_number=part_number,
    )


def _parse_part_number(text: str) -> int:
    number = int(text) if _PART_NUMBER.fullmatch(text) else 0
    if not 1 <= number <= PART_NUMBER_MAX:
        raise InvalidArgument(
            "partNumber",
            text,
            message="Part number must be an integer between 1 and 10000, inclusive",
        )
    return number


def _parse_range(text: str) -> RangeFrom | RangeSuffix | None:
    """Parse a single byte range. Return None for any other form, which AWS ignores too."""
    found = _RANGE.fullmatch(text)
    if found is None:
        return None
    first = _position(found[1])
    last = _position(found[2])
    if first is None:
        return None if last is None else RangeSuffix(text=text, length=last)
    if last is not None and last < first:
        return None
    return RangeFrom(text=text, first=first, last=last)


def _position(digits: str) -> int | None:
    """Parse an offset. A very long number is not converted, because it exceeds any object size."""
    if not digits:
        return None
    significant = digits.lstrip("0") or "0"
    return int(significant) if len(significant) <= _DIGITS_MAX else _PAST_ANY_END


def _etags(text: str | None, *, weak: bool) -> tuple[str, ...] | None:
    """Return the unquoted ETags of a list. With ``weak``, weak ETags are kept as if strong."""
    if text is None:
        return None
    etags = []
    for piece in text.replace("&quot;", '"').split(","):
        etag = piece.strip()
        if etag.startswith("W/"):
            if not weak:
                continue
            etag = etag[2:]
        if etag:
            etags.append(etag.strip('"'))
    return tuple(etags)


def _date(text: str | None) -> int | None:
    return parse_http_date(text) if text is not None else None


def _parse_if_range(text: str) -> str | int:
    """Return a time or an ETag.

    A weak ETag, a list or an empty value gives "", which never matches.
    """
    seconds = parse_http_date(text)
    if seconds is not None:
        return seconds
    strong = _etags(text, weak=False)
    return strong[0] if strong and len(strong) == 1 else ""


# --- reads: evaluation ----------------------------------------------------------------------------
def evaluate_read(
    conditions: ReadConditions,
    *,
    etag: str,
    modified_ms: int,
    size_bytes: int,
    wall_ms: Callable[[], int],
    part_count: int = 0,
    span: tuple[int, int] | None = None,
) -> Full | Partial | NotModified:
    """Choose the response to a read of an existing object (RFC 9110, 13.2.2).

    ``etag`` is unquoted. ``part_count`` is 0 unless the object is multipart. ``span`` is the byte
    range of the requested part. Raises: PreconditionFailed, InvalidRange, InvalidPartNumber.
    """
    if conditions is UNCONDITIONAL:
        return FULL
    modified_s = modified_ms // 1000
    if conditions.if_match is not None:
        if not _matches(conditions.if_match, etag):
            raise PreconditionFailed("If-Match")
    elif _is_after(modified_s, conditions.if_unmodified_since_s):
        raise PreconditionFailed("If-Unmodified-Since")
    if conditions.if_none_match is not None:
        if _matches(conditions.if_none_match, etag):
            return NOT_MODIFIED
    else:
        since = conditions.if_modified_since_s
        # A date in the future is ignored as invalid.
        if since is not None and modified_s <= since <= wall_ms() // 1000:
            return NOT_MODIFIED
    if conditions.part_number is not None:
        if part_count:
            return _part(conditions.part_number, part_count, span)
        return _whole_part(conditions.part_number, size_bytes)
    if conditions.range is None or not _range_applies(conditions.if_range, etag, modified_s):
        return FULL
    return _satisfy(conditions.range, size_bytes)


def _matches(wanted: tuple[str, ...], etag: str) -> bool:
    return etag in wanted or ANY in wanted


def _is_after(modified_s: int, limit_s: int | None) -> bool:
    return limit_s is not None and modified_s > limit_s


def _range_applies(if_range: str | int | None, etag: str, modified_s: int) -> bool:
    if if_range is None:
        return True
    return if_range == (etag if isinstance(if_range, str) else modified_s)


def _part(part_number: int, part_count: int, span: tuple[int, int] | None) -> Full | Partial:
    if span is None:
        raise InvalidPartNumber(str(part_number), str(part_count))
    start, stop = span
    return Partial(start=start, stop=stop) if stop > start else FULL


def _whole_part(part_number: int, size_bytes: int) -> Full | Partial:
    """Select a part of a single-part object, whose part 1 is the whole object."""
    if part_number != 1:
        raise InvalidPartNumber(str(part_number), "1")
    # An empty object has no first byte that a Content-Range could name.
    return Partial(start=0, stop=size_bytes) if size_bytes else FULL


def _satisfy(wanted: RangeFrom | RangeSuffix, size_bytes: int) -> Partial:
    if isinstance(wanted, RangeSuffix):
        if wanted.length and size_bytes:
            start = max(0, size_bytes - wanted.length)
            return Partial(start=start, stop=size_bytes, shows_checksum=start == 0)
    elif wanted.first < size_bytes:
        last = size_bytes - 1 if wanted.last is None else min(wanted.last, size_bytes - 1)
        return Partial(start=wanted.first, stop=last + 1)
    raise InvalidRange(
        wanted.text, str(size_bytes), headers=(("Content-Range", f"bytes */{size_bytes}"),)
    )


# --- writes and copies ----------------------------------------------------------------------------
def parse_write_condition(
    headers: Mapping[str, str], *, is_delete: bool, superset: bool = False
) -> WriteCondition:
    """Parse the condition of a PutObject, a CopyObject or, with ``is_delete``, a DeleteObject.

    Raises: NotImplemented, with the header's name, for a condition that S3 does not support.
    """
    if_match = headers.get("if-match")
    if_none_match = headers.get("if-none-match")
    for name in headers:
        if name.startswith("if-") and name not in ("if-match", "if-none-match"):
            raise FeatureNotImplemented(_title(name))
    if if_none_match is not None:
        etag = parse_single_etag(if_none_match)
        if is_delete or if_match is not None or not etag or not (superset or if_none_match == ANY):
            raise _unsupported_value("If-None-Match")
        return WriteCondition(if_none_match_any=True) if etag == ANY else UnlessETag(etag=etag)
    if if_match is None:
        return ALWAYS
    etag = parse_single_etag(if_match)
    if etag is None or (if_match == ANY and not (is_delete or superset)):
        raise _unsupported_value("If-Match")
    return WriteCondition(if_match=etag)


def parse_single_etag(text: str) -> str | None:
    """Return the unquoted ETag or ``*`` of a write's condition, or None for any other form.

    Lists and weak ETags are valid HTTP, but S3 does not support them on writes.
    """
    etags = _etags(text, weak=True)
    if not etags or len(etags) > 1 or not _etags(text, weak=False):
        return None
    return etags[0]


def _unsupported_value(header: str) -> FeatureNotImplemented:
    return FeatureNotImplemented(
        header, f"We don't accept the provided value of {header} header for this API"
    )


def _title(name: str) -> str:
    return "-".join([part.capitalize() for part in name.split("-")])


def parse_source_condition(headers: Mapping[str, str]) -> CopySourceCondition:
    """Parse ``x-amz-copy-source-if-*``, which the catalog evaluates before the write condition."""
    match, none_match, modified, unmodified = (headers.get(name) for name in _SOURCE_HEADERS)
    if match is None and none_match is None and modified is None and unmodified is None:
        return SOURCE_ALWAYS
    return CopySourceCondition(
        if_match=_etags(match, weak=False),
        if_none_match=_etags(none_match, weak=True),
        if_modified_since_s=_date(modified),
        if_unmodified_since_s=_date(unmodified),
    )


def parse_strict_condition(headers: Mapping[str, str], prefix: str) -> CopySourceCondition:
    """Parse the four ``if-*`` headers with this prefix, as a rename sends them.

    Raises: InvalidArgument for an empty ETag or an invalid date, which a read would ignore.
    """

    def etags(name: str, *, weak: bool) -> tuple[str, ...] | None:
        text = headers.get(prefix + name)
        if text is not None and not (text.isascii() and _etags(text, weak=True)):
            raise InvalidArgument(prefix + name, text, message="The value must be an ETag or *.")
        return _etags(text, weak=weak)

    def date(name: str) -> int | None:
        text = headers.get(prefix + name)
        if text is not None and _date(text) is None:
            raise InvalidArgument(prefix + name, text, message="The value must be an HTTP date.")
        return _date(text)

    return CopySourceCondition(
        if_match=etags("if-match", weak=False),
        if_none_match=etags("if-none-match", weak=True),
        if_modified_since_s=date("if-modified-since"),
        if_unmodified_since_s=date("if-unmodified-since"),
    )


def source_condition_names(headers: Mapping[str, str]) -> tuple[str, ...]:
    """Return the ``x-amz-copy-source-if-*`` names that were sent. A 412 names a single one."""
    return tuple([name for name in _SOURCE_HEADERS if name in headers])
