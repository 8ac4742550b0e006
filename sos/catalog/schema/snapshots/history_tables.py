"""The tables of bucket snapshots and history windows (docs/internals/catalog.md). Pure."""

import hashlib
import struct
from typing import Final

from sos.base.packing import pack
from sos.catalog.schema import keys, lives, records
from sos.catalog.schema.mirroring.mirror_leases import MirrorLeases
from sos.catalog.schema.model import ObjectRecord
from sos.catalog.schema.security.secret_fields import DATA_KEY
from sos.catalog.schema.snapshots.history import (
    BucketSnapshot,
    HistoryOwner,
    ImageSpan,
    KeyHistory,
    LastTags,
    LogBlock,
    TimeMark,
    TrimRange,
)
from sos.catalog.schema.tables import Table, declare_table

_U64: Final = struct.Struct(">Q")
_BUCKET_END: Final = keys.PREFIX_BYTES + _U64.size

ImageId = tuple[int, bytes, int]  # The bucket id, ``key_digest`` and ``ImageSpan.until``.


def packed(*numbers: int) -> bytes:
    """Return numbers as a part of a database key."""
    return b"".join(map(_U64.pack, numbers))


def key_digest(key: bytes) -> bytes:
    """Return the digest that represents an object's key in an ``ImageId``."""
    return hashlib.blake2b(key, digest_size=keys.NODE_BYTES).digest()


def _last_tags_key(image: ImageId, etag: str) -> bytes:
    bucket_id, digest, until = image
    return packed(bucket_id) + digest + key_digest(etag.encode()) + packed(until)


def image_id(row_key: bytes) -> ImageId:
    """Return the id in a database key of ``IMAGES``. ``IMAGE_LOG`` maps it to the object's key."""
    (bucket_id,) = _U64.unpack_from(row_key, keys.PREFIX_BYTES)
    return bucket_id, row_key[_BUCKET_END : -_U64.size], _U64.unpack(row_key[-_U64.size :])[0]


# The before-images by key. A delete marker stands for an absent key.
IMAGES: Final[Table[ImageId, ObjectRecord]] = Table(
    keys.table_prefix(0xA0, "history_images", lives.HISTORY, secret=DATA_KEY),
    lambda image: _U64.pack(image[0]) + image[1] + _U64.pack(image[2]),
    records.encode_object,
    records.decode_object,
)
# One row for each before-image, in the order of the changes.
IMAGE_LOG: Final[Table[ImageId, ImageSpan]] = declare_table(
    0xA1,
    "history_log",
    ImageSpan,
    lives.HISTORY,
    secret=None,
    tag=220,
    key=lambda image: packed(image[0], image[2]) + image[1],
)
# The key is the bucket id and ``start``.
LOG_BLOCKS: Final[Table[tuple[int, int], LogBlock]] = declare_table(
    0xA9,
    "history_blocks",
    LogBlock,
    lives.HISTORY,
    secret=None,
    tag=227,
    key=lambda key: packed(*key),
)
# The key is a before-image and its ETag. The rows of one object are adjacent, oldest first.
LAST_TAGS: Final[Table[tuple[ImageId, str], LastTags]] = declare_table(
    0xAF,
    "history_last_tags",
    LastTags,
    lives.HISTORY,
    secret=None,
    tag=250,
    key=lambda key: _last_tags_key(*key),
)
# The keys that have before-images. A row holds a ``KeyHistory``.
IMAGE_KEYS: Final = keys.Tree(
    keys.table_prefix(0xA2, "history_keys", lives.HISTORY, secret=None),
    keys.table_prefix(0xA3, "history_keys_deep", lives.HISTORY, secret=None),
)


def encode_key_history(history: KeyHistory) -> bytes:
    return pack((221, 2, *history) if history.created else (221, 1, history.newest))


def decode_key_history(row_key: bytes, value: bytes) -> KeyHistory:
    return KeyHistory(*records.unseal_fields(row_key, value, 221, 1, 2)[2:])


# Each snapshot is stored under its alias, and under its bucket id, number and name.
SNAPSHOTS: Final[Table[str, BucketSnapshot]] = declare_table(
    0xA4, "bucket_snapshots", BucketSnapshot, lives.HISTORY, secret=None, tag=222, key=str.encode
)
SNAPSHOT_ORDER: Final[Table[tuple[int, int, str], BucketSnapshot]] = declare_table(
    0xA5,
    "bucket_snapshot_order",
    BucketSnapshot,
    lives.HISTORY,
    secret=None,
    tag=223,
    key=lambda key: packed(key[0], key[1]) + key[2].encode(),
)
# The key is the bucket id, ``opened`` and ``time_s``.
TIME_MARKS: Final[Table[tuple[int, int, int], TimeMark]] = declare_table(
    0xA6,
    "history_marks",
    TimeMark,
    lives.HISTORY,
    secret=None,
    tag=224,
    key=lambda key: packed(*key),
)
# The key is the bucket id and ``start``.
TRIM_RANGES: Final[Table[tuple[int, int], TrimRange]] = declare_table(
    0xA7,
    "history_trims",
    TrimRange,
    lives.HISTORY,
    secret=None,
    tag=225,
    key=lambda key: packed(*key),
)
# The key is the bucket id. The row is the first of a bucket's history, and the last to be deleted.
HISTORIES: Final[Table[int, HistoryOwner]] = declare_table(
    0xA8, "histories", HistoryOwner, lives.HISTORY, secret=None, tag=226, key=packed
)
# The key is the id of a bucket that is, or has been, the source of a mirror.
MIRROR_LEASES: Final[Table[int, MirrorLeases]] = declare_table(
    0xBF, "mirror_leases", MirrorLeases, lives.LEASES, secret=None, tag=239, key=packed
)
