"""Parses, validates and renders the tags of objects and buckets. Pure.

The rules are those of the S3 User Guide, object tagging.
"""

import unicodedata
from collections.abc import Iterable, Mapping
from typing import Final

from sos.base.packing import pack, unpack
from sos.s3.errors import BadRequest, InvalidArgument, InvalidTag, InvalidURI
from sos.s3.http.head import percent_decode
from sos.s3.protocol.xml import XmlNode, child_texts, parse_document
from sos.shared.xml_text import document, element

Tags = tuple[tuple[str, str], ...]

TAGGING_HEADER: Final = "x-amz-tagging"
OBJECT_TAGS_MAX: Final = 10
BUCKET_TAGS_MAX: Final = 50
_KEY_UNITS_MAX: Final = 128
_VALUE_UNITS_MAX: Final = 256
_PUNCTUATION: Final = frozenset("+-=._:/@")
_RESERVED: Final = "aws:"


def parse_tags(headers: Mapping[str, str]) -> Tags:
    """Return the tags in the request headers. Raises: as ``parse_tagging_header``."""
    text = headers.get(TAGGING_HEADER)
    return parse_tagging_header(text) if text else ()


def parse_tagging_header(text: str) -> Tags:
    """Parse ``x-amz-tagging``, which has the form of a query string.

    Raises: InvalidArgument, InvalidTag, BadRequest.
    """
    tags: dict[str, str] = {}
    for pair in filter(None, text.split("&")):
        name, _, value = pair.replace("+", " ").partition("=")
        try:
            key = percent_decode(name)
            if not key or key in tags:
                raise _invalid_header(text)
            tags[key] = percent_decode(value)
        except InvalidURI as error:
            raise _invalid_header(text) from error
    return check_tags(tags.items(), OBJECT_TAGS_MAX)


def _invalid_header(text: str) -> InvalidArgument:
    return InvalidArgument(
        "x-amz-tagging",
        text,
        message="The header 'x-amz-tagging' shall be encoded as UTF-8 then URLEncoded URL query"
        " parameters"
        " without tag name duplicates.",
    )


def parse_tagging(data: bytes, count_max: int) -> Tags:
    """Parse a ``Tagging`` document. Raises: MalformedXML, InvalidTag, BadRequest."""
    (tag_set,) = parse_document(data, "Tagging")
    return parse_tag_nodes(tag_set, count_max)


def parse_tag_nodes(nodes: Iterable[XmlNode], count_max: int) -> Tags:
    """Parse ``Tag`` elements that passed the schema. Raises: InvalidTag, BadRequest."""
    return check_tags([(tag["Key"], tag["Value"]) for tag in map(child_texts, nodes)], count_max)


def check_tags(tags: Iterable[tuple[str, str]], count_max: int) -> Tags:
    """Validate each tag and then their number, as AWS does. Raises: InvalidTag, BadRequest."""
    found: dict[str, str] = {}
    for key, value in tags:
        if not key or _units(key) > _KEY_UNITS_MAX or not _is_text(key):
            raise InvalidTag(key, message="The TagKey you have provided is invalid")
        if key.lower().startswith(_RESERVED):
            raise InvalidTag(key, message="System tags cannot be added/updated by requester")
        if _units(value) > _VALUE_UNITS_MAX or not _is_text(value):
            raise InvalidTag(key, value, message="The TagValue you have provided is invalid")
        if key in found:
            raise InvalidTag(key, message="Cannot provide multiple Tags with the same key")
        found[key] = value
    if len(found) > count_max:
        kind = "Object" if count_max == OBJECT_TAGS_MAX else "Bucket"
        raise BadRequest(message=f"{kind} tags cannot be greater than {count_max}")
    return tuple(found.items())


def _units(text: str) -> int:
    """Return the length in UTF-16 code units."""
    return len(text) + sum(character > "\uffff" for character in text)


def _is_text(text: str) -> bool:
    return all(
        character in _PUNCTUATION or unicodedata.category(character)[0] in "LNZ"
        for character in text
    )


def render_tagging(tags: Tags) -> bytes:
    """Render a ``Tagging`` document. An object without tags gets an empty tag set."""
    return document("Tagging", f"<TagSet>{render_tags(tags)}</TagSet>")


def render_tags(tags: Tags) -> str:
    """Render one ``Tag`` element for each tag."""
    rows = [f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>" for key, value in tags]
    return "".join(rows)


def pack_tags(tags: Tags) -> bytes:
    """Encode a bucket's tags for the catalog."""
    return pack(tags)


def unpack_tags(data: bytes) -> Tags:
    """Decode the result of ``pack_tags``."""
    return tuple((key, value) for key, value in unpack(data))
