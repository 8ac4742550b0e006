"""Parses the source of a copy or a rename in the encodings that clients send. Pure.

The API reference asks for ``bucket/key``, percent-encoded, with an optional ``?versionId=``. Some
clients do not encode the value. Others encode all of it as a form value, which turns a space into
``+`` and hides ``?versionId=``. Such a value has several readings, and the catalog decides among
them (``RequestAuthorization.source_access``).
"""

import re
from copy import replace
from typing import Final

from msgspec import Struct

from sos.base.limits import KEY_BYTES_MAX
from sos.base.names.snapshot_names import is_alias
from sos.s3.errors import InvalidArgument, InvalidURI, KeyTooLongError
from sos.s3.http.head import percent_decode

RENAME_SOURCE_HEADER: Final = "x-amz-rename-source"
_VERSION_MARK: Final = "?versionId="
_LITERAL_PERCENT: Final = re.compile(r"%(?![0-9A-Fa-f]{2})")


class CopySource(Struct, frozen=True):
    """The object that ``x-amz-copy-source`` names. ``version_id`` is None for the current version.

    ``alternatives`` are other readings of an ambiguous header, in order of preference.
    """

    bucket: str
    key: str
    version_id: str | None
    alternatives: tuple[CopySource, ...] = ()


def parse_copy_source(text: str) -> CopySource:
    """Return the literal reading, with the other readings as its ``alternatives``.

    Raises: InvalidArgument, KeyTooLongError.
    """
    path, version_id = _split_version(text)
    names = _decodings(path)
    if not names:
        raise _invalid(text)
    readings = []
    for name in names:
        bucket, _, key = name.removeprefix("/").partition("/")
        if not bucket or not key:
            raise _invalid(text)
        readings.append(CopySource(bucket, key, version_id))
    # Without a plain ?versionId=, the key may end with an encoded one.
    if path == text and not is_alias(readings[0].bucket):
        split = [CopySource(reading.bucket, *_split_version(reading.key)) for reading in readings]
        readings += [reading for reading in split if reading.key and reading not in readings]
    possible = [reading for reading in readings if len(reading.key.encode()) <= KEY_BYTES_MAX]
    if not possible:
        raise KeyTooLongError(str(len(readings[0].key.encode())), str(KEY_BYTES_MAX))
    return replace(possible[0], alternatives=tuple(possible[1:]))


def parse_rename_source(text: str, bucket: str) -> tuple[str, ...]:
    """Return the keys that the source of a rename may stand for, the literal reading first.

    The S3 API reference gives ``bucket/key``, but clients also send ``key``.
    Raises: InvalidArgument, KeyTooLongError.
    """
    keys = [name.removeprefix("/").removeprefix(f"{bucket}/") for name in _decodings(text)]
    if not keys or not keys[0] or _VERSION_MARK in text:
        raise InvalidArgument(
            RENAME_SOURCE_HEADER,
            text,
            message=f"{RENAME_SOURCE_HEADER} must be a percent-encoded key of this bucket, without"
            " a version.",
        )
    if (size_bytes := len(keys[0].encode())) > KEY_BYTES_MAX:
        raise KeyTooLongError(str(size_bytes), str(KEY_BYTES_MAX))
    return tuple(keys)


def _split_version(text: str) -> tuple[str, str | None]:
    """Split off the version id. An empty one means the current version, as in a GET."""
    path, found, version_id = text.rpartition(_VERSION_MARK)
    return (path, version_id or None) if found else (text, None)


def _decodings(path: str) -> list[str]:
    """Return what ``path`` may stand for, the literal meaning first, or nothing if it is invalid.

    A valid escape is always decoded. Otherwise a correct request for the missing key ``a b``
    would copy the key ``a%20b``.
    """
    if _LITERAL_PERCENT.search(path):
        return [path]  # the client does not encode at all
    spellings = [path, path.replace("+", " ")] if "+" in path else [path]
    try:
        return [percent_decode(spelling) for spelling in spellings]
    except InvalidURI:
        return []


def _invalid(text: str) -> InvalidArgument:
    return InvalidArgument(
        "x-amz-copy-source", text, message="Invalid copy source object key, bucket or version"
    )
