"""Parses the headers that are stored with an object and returned with it. Pure.

Sources: S3 API: PutObject; S3 User Guide, Working with object metadata.
"""

import re
from base64 import b64decode, b64encode
from collections.abc import Mapping
from email.errors import HeaderParseError
from email.header import decode_header
from typing import Final

from sos.base.limits import METADATA_BYTES_MAX
from sos.catalog.schema.model import STANDARD_CLASS, StoredHeaders
from sos.s3.errors import InvalidRedirectLocation, InvalidStorageClass, MetadataTooLarge
from sos.s3.http.head import PLAIN_NAMES

META_PREFIX: Final = "x-amz-meta-"
STORAGE_CLASS_HEADER: Final = "x-amz-storage-class"
REDIRECT_HEADER: Final = "x-amz-website-redirect-location"
DEFAULT_CONTENT_TYPE: Final = "binary/octet-stream"

_ENCODED_WORD: Final = re.compile(r"=\?[^?]+\?[BbQq]\?[^?]*\?=", re.ASCII)
# UTF-8 bytes per encoded word. Base64 turns them into 60 characters, and a word may have 75.
_WORD_BYTES: Final = 45
OWN_WORD_PREFIX: Final = "=?UTF-8?B?"
_OWN_WORD: Final = re.compile(r"=\?UTF-8\?B\?([A-Za-z0-9+/=]+)\?=")
# Control characters, and the two others that XML cannot carry.
_STAYS_ENCODED: Final = re.compile("[\x00-\x1f\x7f-\x9f\ufffe\uffff]")
_REDIRECT_BYTES_MAX: Final = 2048
_PLAIN: Final = StoredHeaders()
SYSTEM_NAMES: Final = frozenset(
    {
        *("content-type", "cache-control", "content-disposition", "content-encoding"),
        *("content-language", "expires", STORAGE_CLASS_HEADER, REDIRECT_HEADER),
    }
)
# The classes whose objects can be read at once. SOS has one tier and stores the name as a label.
_STORAGE_CLASSES: Final = (
    *(STANDARD_CLASS, "REDUCED_REDUNDANCY", "STANDARD_IA", "ONEZONE_IA"),
    *("INTELLIGENT_TIERING", "GLACIER_IR"),
)


def parse_storage_class(headers: Mapping[str, str]) -> str:
    """The storage class that a request asks for. Raises: InvalidStorageClass."""
    name = headers.get(STORAGE_CLASS_HEADER) or STANDARD_CLASS
    if name not in _STORAGE_CLASSES:
        raise InvalidStorageClass(
            name,
            message="The storage class you specified is not valid. SOS has no archive tier and"
            f" accepts these classes: {', '.join(_STORAGE_CLASSES)}.",
        )
    return name


def parse_redirect_location(headers: Mapping[str, str]) -> str | None:
    """Return where an object redirects a website's visitors. Raises: InvalidRedirectLocation."""
    if not (location := headers.get(REDIRECT_HEADER)):
        return None
    if not location.startswith(("/", "http://", "https://")):
        raise InvalidRedirectLocation
    if len(location.encode("utf-8", "replace")) > _REDIRECT_BYTES_MAX:
        raise InvalidRedirectLocation(
            message=f"The website redirect location has more than {_REDIRECT_BYTES_MAX} bytes."
        )
    return location


def parse_stored_headers(headers: Mapping[str, str], *, minio_compat: bool) -> StoredHeaders:
    """Return the headers to store with an object.

    ``minio_compat`` keeps the RFC 2047 words that a client has sent, which AWS would decode.
    Raises: MetadataTooLarge, InvalidStorageClass, InvalidRedirectLocation.
    """
    user = _parse_user_metadata(headers, minio_compat)
    if not user and SYSTEM_NAMES.isdisjoint(headers):
        return _PLAIN
    encoding = headers.get("content-encoding")
    return StoredHeaders(
        content_type=headers.get("content-type") or None,
        cache_control=headers.get("cache-control"),
        content_disposition=headers.get("content-disposition"),
        content_encoding=_without_aws_chunked(encoding) if encoding is not None else None,
        content_language=headers.get("content-language"),
        expires=headers.get("expires"),
        user=user,
        storage_class=parse_storage_class(headers),
        redirect_location=parse_redirect_location(headers),
    )


def _without_aws_chunked(text: str) -> str | None:
    """Remove aws-chunked, which describes the transfer and not the object."""
    if "aws-chunked" not in text.lower():
        return text
    tokens = [token.strip() for token in text.split(",")]
    return ",".join([token for token in tokens if token.lower() != "aws-chunked" and token]) or None


def _parse_user_metadata(
    headers: Mapping[str, str], minio_compat: bool
) -> tuple[tuple[str, str], ...]:
    pairs = []
    size_bytes = 0
    if PLAIN_NAMES.issuperset(headers):
        return ()
    for name, value in headers.items():
        if name not in PLAIN_NAMES and name.startswith(META_PREFIX):
            short = name[len(META_PREFIX) :]
            if value.isascii():
                size_bytes += len(short) + len(value)
                if "=?" in value:
                    value = _literal_value(value) if minio_compat else normalise_value(value)
            else:
                size_bytes += len(short) + len(value.encode("utf-8", "replace"))
                value = encode_words(value)
            pairs.append((short, value))
    if size_bytes > METADATA_BYTES_MAX:
        raise MetadataTooLarge(str(size_bytes), str(METADATA_BYTES_MAX))
    pairs.sort()
    return tuple(pairs)


def normalise_value(value: str) -> str:
    """Decode RFC 2047 words as AWS does. A result that is not printable ASCII is encoded again."""
    if not _ENCODED_WORD.search(value):
        return value
    try:
        pieces = decode_header(value)
        text = "".join(
            piece if isinstance(piece, str) else piece.decode(charset or "ascii")
            for piece, charset in pieces
        )
    except HeaderParseError, LookupError, ValueError:
        return value  # an unknown charset or a malformed word is stored as plain text
    return text if text.isascii() and text.isprintable() else encode_words(text)


def _literal_value(value: str) -> str:
    """Return the stored form of an ASCII value that ``decoded_value`` must return unchanged.

    A trailing space tells a client's words from those of ``encode_words``. Older releases send it,
    but it is not part of a header's value (RFC 9110, 5.5).
    """
    return value if decoded_value(value) == value else f"{value} "


def encoded_value(stored: str) -> str:
    """Return a value as the default mode serves it: without the space of ``_literal_value``.

    Some clients, such as boto3, keep a space at the end of a header.
    """
    return stored.removesuffix(" ") if stored.startswith(OWN_WORD_PREFIX) else stored


def decoded_value(stored: str) -> str:
    """Undo ``encode_words``, because MinIO returns metadata outside ASCII as plain UTF-8.

    A value stays encoded unless a write of the result would store the same bytes again.
    """
    if not stored.startswith(OWN_WORD_PREFIX):
        return stored
    if stored.endswith(" "):
        return stored[:-1]  # See _literal_value.
    try:
        text = b"".join(map(b64decode, _OWN_WORD.findall(stored))).decode()
    except ValueError:
        return stored
    fits_header = not _STAYS_ENCODED.search(text) and text == text.strip(" ")
    return text if fits_header and not text.isascii() and encode_words(text) == stored else stored


def minio_metadata(headers: StoredHeaders) -> dict[str, str]:
    """Return an object's headers as MinIO spells them in events and listings."""
    standard = {
        "content-type": headers.content_type or DEFAULT_CONTENT_TYPE,
        "cache-control": headers.cache_control,
        "content-disposition": headers.content_disposition,
        "content-encoding": headers.content_encoding,
        "content-language": headers.content_language,
    }
    metadata = {name: text for name, text in standard.items() if text}
    if headers.storage_class != STANDARD_CLASS:
        metadata["x-amz-storage-class"] = headers.storage_class
    for name, text in headers.user:
        capitalized = "-".join(map(str.capitalize, name.split("-")))
        metadata[f"X-Amz-Meta-{capitalized}"] = decoded_value(text)
    return metadata


def encode_words(text: str) -> str:
    """``text`` as RFC 2047 words of at most 75 characters, in UTF-8 and base64."""
    words = []
    piece = ""
    piece_bytes = 0
    for character in text:
        size_bytes = len(character.encode("utf-8", "replace"))
        if piece_bytes + size_bytes > _WORD_BYTES:
            words.append(piece)
            piece = ""
            piece_bytes = 0
        piece += character
        piece_bytes += size_bytes
    words.append(piece)
    return " ".join(
        [f"=?UTF-8?B?{b64encode(word.encode('utf-8', 'replace')).decode()}?=" for word in words]
    )
