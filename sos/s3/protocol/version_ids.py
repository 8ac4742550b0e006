"""Encodes and verifies the opaque, URL-safe version ids that clients see. Pure.

An id holds the number of the command that wrote the version, and a MAC of that number under the
cluster's secret. The MAC lets SOS reject ids that it never issued. An id has 24 bytes, or 32
characters, and is the same on every node.
"""

import binascii
import hashlib
import hmac
from base64 import urlsafe_b64decode
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from sos.catalog.schema.model import NULL_VERSION, VersionNumber
from sos.s3.errors import InvalidArgument

NULL_ID: Final = "null"
_NUMBER_BYTES: Final = 8
_MAC_BYTES: Final = 16
_CHARACTERS: Final = 32
_VERSION_DOMAIN: Final = b"sos version"
_PLACE_DOMAIN: Final = b"sos null place"


def version_id(secret: bytes, version: VersionNumber) -> str:
    """Return the id of ``version``. ``secret`` is the cluster's 32-byte secret."""
    return _seal(secret, _VERSION_DOMAIN, version) if version else NULL_ID


def version_ids(secret: bytes, versions: Sequence[VersionNumber]) -> list[str]:
    """Return the ``version_id`` of each version on a listing page.

    All ids are encoded in one call, which works because an id is a whole number of base64 groups.
    """
    keyed = _keyed(secret, _VERSION_DOMAIN)
    sealed = []
    for version in versions:
        body = version.to_bytes(_NUMBER_BYTES, "big")
        state = keyed.copy()
        state.update(body)
        sealed.append(state.digest() + body)
    text = _base64(b"".join(sealed))
    ids = [text[at : at + _CHARACTERS] for at in range(0, len(text), _CHARACTERS)]
    if NULL_VERSION in versions:
        ids = [id_ if version else NULL_ID for version, id_ in zip(versions, ids, strict=True)]
    return ids


def parse_version_id(secret: bytes, text: str, argument: str = "versionId") -> VersionNumber:
    """Return the version that an id names. Raises: InvalidArgument if SOS did not issue the id."""
    if text == NULL_ID:
        return NULL_VERSION
    number = _open(secret, _VERSION_DOMAIN, text)
    if number is None:
        raise InvalidArgument(argument, text, message="Invalid version id specified")
    return VersionNumber(number)


def position_marker(secret: bytes, order: int) -> str:
    """Return a listing marker for the position after a null version that has older versions.

    The marker stays valid after that null version is deleted.
    """
    return _seal(secret, _PLACE_DOMAIN, order)


def parse_position_marker(secret: bytes, text: str) -> int | None:
    """Return the position in a marker from ``position_marker``, or None for any other text."""
    return _open(secret, _PLACE_DOMAIN, text)


def _seal(secret: bytes, domain: bytes, number: int) -> str:
    body = number.to_bytes(_NUMBER_BYTES, "big")
    return _base64(_mac(secret, domain, body) + body)


def _base64(data: bytes) -> str:
    """Encode like ``urlsafe_b64encode``, without its overhead of two thirds of the time."""
    return binascii.b2a_base64(data, newline=False).translate(_URL_SAFE).decode()


_URL_SAFE: Final = bytes.maketrans(b"+/", b"-_")


def _open(secret: bytes, domain: bytes, text: str) -> int | None:
    # The decoder also accepts "+" for "-". That would give a version a second id, which could
    # bypass a policy that names the first.
    if len(text) != _CHARACTERS or not text.isascii() or "+" in text or "/" in text:
        return None
    try:
        raw = urlsafe_b64decode(text)
    except binascii.Error, ValueError:
        return None
    mac = raw[:_MAC_BYTES]
    body = raw[_MAC_BYTES:]
    if len(body) != _NUMBER_BYTES or not hmac.compare_digest(mac, _mac(secret, domain, body)):
        return None
    return int.from_bytes(body, "big")


def _mac(secret: bytes, domain: bytes, body: bytes) -> bytes:
    state = _keyed(secret, domain).copy()
    state.update(body)
    return state.digest()


@lru_cache(maxsize=8)
def _keyed(secret: bytes, domain: bytes) -> hashlib.blake2b:
    """Return the hash state after the key and the domain. Each MAC starts from a copy of it."""
    return hashlib.blake2b(domain, digest_size=_MAC_BYTES, key=secret)
