"""Validators and codecs for the fields of commands and records. Pure.

A validator raises ``PackingError``. A value of the wrong shape raises ValueError, TypeError or
KeyError, which ``layout.decode_versioned`` converts to ``PackingError``.
"""

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Annotated, Any, Final, NamedTuple

from sos.base.limits import KEY_BYTES_MAX, PARTS_MAX
from sos.base.names.node_id import NODE_ID
from sos.base.packing import PackingError
from sos.catalog.schema.model import (
    CANONICAL_ID,
    AccessKeyId,
    AccountId,
    BlobId,
    Checksum,
    ChecksumAlgorithm,
    NodeId,
    StoredHeaders,
    VersionNumber,
)

ID_BYTES: Final = 16  # The length of blob, request and upload ids.

# These bounds protect LMDB keys (511 bytes) and headers. The S3 handlers enforce S3's own limits.
_TEXT_MAX: Final = 64 * 1024
_BUCKET_CHARACTERS_MAX: Final = 100
NUMBER_MAX: Final = (1 << 63) - 1

# A key's id, and what ``signers`` adds for a revised id or an identity id.
_ACCESS_KEY: Final = re.compile(
    r"[!-~][!-~\t]{0,127}"
    r"( [0-9]{1,19}|( [0-9]{1,19}){3} @([0-9a-f]{64})?( [!-~]{1,128} [0-9]{1,19}){0,8})?"
)

# These numbers are stored in every object row. Never reuse one.
ALGORITHM_NUMBERS: Final = {
    ChecksumAlgorithm.CRC32: 1,
    ChecksumAlgorithm.CRC32C: 2,
    ChecksumAlgorithm.CRC64NVME: 3,
    ChecksumAlgorithm.SHA1: 4,
    ChecksumAlgorithm.SHA256: 5,
    ChecksumAlgorithm.SHA512: 6,
    ChecksumAlgorithm.MD5: 7,
    ChecksumAlgorithm.XXHASH64: 8,
    ChecksumAlgorithm.XXHASH3: 9,
    ChecksumAlgorithm.XXHASH128: 10,
}
# Every release can read these algorithms.
FIRST_ALGORITHMS: Final = frozenset([*ALGORITHM_NUMBERS][:5])
DIGEST_BYTES_MAX: Final = 64
ALGORITHMS: Final = {number: algorithm for algorithm, number in ALGORITHM_NUMBERS.items()}
NO_HEADERS: Final = StoredHeaders()


# --- field checks ---------------------------------------------------------------------------------
def refuse(what: str) -> PackingError:
    return PackingError(f"not a valid {what}")


def text(value: object) -> str:
    if type(value) is not str or len(value) > _TEXT_MAX:
        raise refuse("text")
    return value


def text_or_none(value: object) -> str | None:
    return None if value is None else text(value)


def number(value: object) -> int:
    if type(value) is not int or not 0 <= value <= NUMBER_MAX:
        raise refuse("number")
    return value


def exact_bytes(value: object, count: int) -> bytes:
    if type(value) is not bytes or len(value) != count:
        raise refuse(f"{count} bytes")
    return value


def flag(value: object) -> bool:
    if type(value) is not bool:
        raise refuse("flag")
    return value


def items(value: object) -> list[Any]:
    if type(value) is not list:
        raise refuse("list")
    return value


def blob_id(value: object) -> BlobId:
    if type(value) is not bytes or len(value) != ID_BYTES:
        raise refuse("blob id")
    return BlobId(value)


def key_text(value: object) -> str:
    """Validate an object key. It cannot be empty, because "" means the start of a listing."""
    if type(value) is not str or not 0 < len(value) <= KEY_BYTES_MAX:
        raise refuse("key")
    return value


def bucket_name(value: object) -> str:
    if type(value) is not str or not 0 < len(value) <= _BUCKET_CHARACTERS_MAX:
        raise refuse("bucket name")
    return value


@lru_cache(maxsize=256)
def _is_access_key(value: str) -> bool:
    return _ACCESS_KEY.fullmatch(value) is not None


def access_key_id(value: object) -> AccessKeyId:
    if type(value) is not str or not _is_access_key(value):
        raise refuse("access key")
    return AccessKeyId(value)


def account_id(value: object) -> AccountId:
    if type(value) is not str or not CANONICAL_ID.fullmatch(value):
        raise refuse("account")
    return AccountId(value)


@lru_cache(maxsize=256)
def _is_node(value: str) -> bool:
    return NODE_ID.fullmatch(value) is not None


def node_id(value: object) -> NodeId:
    if type(value) is not str or not _is_node(value):
        raise refuse("node")
    return NodeId(value)


def version_or_none(value: object) -> VersionNumber | None:
    return None if value is None else VersionNumber(number(value))


# --- values ---------------------------------------------------------------------------------------
def tags_from(value: object) -> tuple[tuple[str, str], ...]:
    pairs = items(value)
    return tuple([text_pair(pair) for pair in pairs]) if pairs else ()


def checksum_fields(checksum: Checksum | None) -> tuple[int, bytes] | None:
    """Return the stored form of a checksum."""
    return None if checksum is None else (ALGORITHM_NUMBERS[checksum.algorithm], checksum.digest)


def checksum_digest(value: object) -> bytes:
    if type(value) is not bytes or not 4 <= len(value) <= DIGEST_BYTES_MAX:
        raise refuse("digest")
    return value


def checksum_from(value: object) -> Checksum:
    number, digest = items(value)
    return Checksum(algorithm=ALGORITHMS[number], digest=checksum_digest(digest))


def text_pair(value: object) -> tuple[str, str]:
    name, content = items(value)
    return text(name), text(content)


# --- multipart uploads ----------------------------------------------------------------------------
DIGEST_BYTES: Final = {
    ChecksumAlgorithm.CRC32: 4,
    ChecksumAlgorithm.CRC32C: 4,
    ChecksumAlgorithm.CRC64NVME: 8,
    ChecksumAlgorithm.SHA1: 20,
    ChecksumAlgorithm.SHA256: 32,
    ChecksumAlgorithm.SHA512: 64,
    ChecksumAlgorithm.MD5: 16,
    ChecksumAlgorithm.XXHASH64: 8,
    ChecksumAlgorithm.XXHASH3: 8,
    ChecksumAlgorithm.XXHASH128: 16,
}
FULL_ALGORITHMS: Final = frozenset(
    {ChecksumAlgorithm.CRC32, ChecksumAlgorithm.CRC32C, ChecksumAlgorithm.CRC64NVME}
)


def _part_number(value: object) -> int:
    part = number(value)
    if not 1 <= part <= PARTS_MAX:
        raise refuse("part number")
    return part


def _part_checksum(value: object) -> Checksum:
    """Apply combines the checksums of parts, so each digest must have its algorithm's length."""
    checksum = checksum_from(value)
    if len(checksum.digest) != DIGEST_BYTES[checksum.algorithm]:
        raise refuse("digest")
    return checksum


def check_checksum_type(algorithm: ChecksumAlgorithm | None, *, composite: bool) -> None:
    """Reject a checksum type (COMPOSITE or FULL_OBJECT) that S3 lacks for the algorithm."""
    if composite:
        if algorithm is None or algorithm is ChecksumAlgorithm.CRC64NVME:
            raise refuse("checksum type")
    elif algorithm is not None and algorithm not in FULL_ALGORITHMS:
        raise refuse("checksum type")


# --- codecs by type -------------------------------------------------------------------------------
class Codec(NamedTuple):
    """Converts a field from and to an array item. Without ``encode``, the field is packed as is."""

    decode: Callable[[Any], Any]
    encode: Callable[[Any], object] | None = None


def fixed_bytes(count: int) -> Codec:
    """Return the codec for exactly ``count`` bytes."""

    def decode(value: object) -> bytes:
        if type(value) is not bytes or len(value) != count:
            raise refuse(f"{count} bytes")
        return value

    return Codec(decode)


BucketName = Annotated[str, Codec(bucket_name)]
ObjectKey = Annotated[str, Codec(key_text)]
Md5 = Annotated[bytes, fixed_bytes(16)]
Tags = Annotated[tuple[tuple[str, str], ...], Codec(tags_from)]
PartNumber = Annotated[int, Codec(_part_number)]
PartChecksum = Annotated[Checksum, Codec(_part_checksum, checksum_fields)]
