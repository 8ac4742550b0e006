"""Order-preserving database keys. Pure.

Every key starts with the table (1 byte), the Raft group (1 byte) and the store epoch (2 bytes), so
that several groups could share an environment. Numbers are big-endian, so byte order is numeric
order.

An S3 key has up to 1,024 arbitrary bytes, but an LMDB key has at most 511. Object keys therefore
form a tree. A key of at most ``PIECE`` bytes is a row of the bucket's root node. A longer key is
cut into pieces of ``PIECE`` bytes, and its last piece is a row of the node for all preceding
pieces. A node's id is a hash of the bucket and those pieces, so a point lookup computes its row
directly.

For listings, each piece before the last has a pointer row, whose key is the piece followed by one
NUL. No other row of a node is that long. A pointer sorts directly after the key that equals its
piece and before the next key, so depth-first order is byte order. A pointer's value counts the rows
of the node that it points to, and the pointer is deleted when the count reaches zero.
"""

import hashlib
import struct
from typing import Final, NamedTuple

from sos.catalog.schema import lives
from sos.catalog.schema.model import AccessKeyId, BlobId, BucketSetting, NodeId, RequestId, UploadId
from sos.catalog.schema.security.secret_fields import DATA_KEY, SECRET_KEY, Secret

PIECE: Final = 400
POINTER_BYTES: Final = PIECE + 1

_SCOPE: Final = b"\x00\x00\x01"  # Raft group 0, store epoch 1
_U64: Final = struct.Struct(">Q")
_POINTER_END: Final = b"\x00"
# With 24 bytes, finding two long keys whose nodes collide takes 2 ** 96 attempts.
NODE_BYTES: Final = 24


class TableDeclaration(NamedTuple):
    prefix: bytes
    name: str
    life: lives.Life
    secret: Secret | None


# The tables by their first key byte. It is complete once ``all_tables`` has been imported.
TABLES: Final[dict[int, TableDeclaration]] = {}


def table_prefix(number: int, name: str, life: lives.Life, *, secret: Secret | None) -> bytes:
    """Register a table, and return the prefix of its keys."""
    assert number not in TABLES, f"table number {number:#x} is already in use"
    TABLES[number] = TableDeclaration(bytes([number]) + _SCOPE, name, life, secret)
    return TABLES[number].prefix


META: Final = table_prefix(0x01, "meta", lives.BOOKKEEPING, secret=None)
BUCKET: Final = table_prefix(0x10, "buckets", lives.BUCKET, secret=None)
SETTING: Final = table_prefix(0x11, "bucket_settings", lives.SETTINGS, secret=None)
OBJECT: Final = table_prefix(0x20, "objects", lives.OBJECTS, secret=DATA_KEY)
OBJECT_DEEP: Final = table_prefix(0x21, "objects_deep", lives.OBJECTS, secret=DATA_KEY)
VERSION: Final = table_prefix(0x22, "versions", lives.VERSIONS, secret=DATA_KEY)
BLOB: Final = table_prefix(0x30, "blobs", lives.BODIES, secret=None)
INLINE: Final = table_prefix(0x31, "inline_bodies", lives.BODIES, secret=None)
MISSING_REPLICA: Final = table_prefix(0x32, "owed", lives.LOCAL, secret=None)
FORGOTTEN: Final = table_prefix(0x33, "forgotten", lives.LOCAL, secret=None)
TOMBSTONE: Final = table_prefix(0x34, "tombstones", lives.LOCAL, secret=None)
MEMBER: Final = table_prefix(0x40, "members", lives.LOCAL, secret=None)
ACCESS_KEY: Final = table_prefix(0x41, "access_keys", lives.IDENTITIES, secret=SECRET_KEY)
REQUEST: Final = table_prefix(0x50, "requests", lives.LOCAL, secret=None)
REQUESTS_OF: Final = table_prefix(0x51, "requests_of_entry", lives.LOCAL, secret=None)
DIGEST: Final = table_prefix(0x52, "digests", lives.LOCAL, secret=None)
INVOCATION: Final = table_prefix(0x53, "invocations", lives.LOCAL, secret=None)
INVOCATION_EXPIRY: Final = table_prefix(0x54, "invocations_by_expiry", lives.LOCAL, secret=None)
UPLOAD: Final = table_prefix(0x60, "uploads", lives.UPLOADS, secret=DATA_KEY)
UPLOADS_OF: Final = table_prefix(0x61, "uploads_of", lives.UPLOADS, secret=None)
UPLOADS_OF_DEEP: Final = table_prefix(0x62, "uploads_of_deep", lives.UPLOADS, secret=None)
PART: Final = table_prefix(0x63, "parts", lives.BODIES, secret=None)
MANIFEST: Final = table_prefix(0x64, "manifests", lives.BODIES, secret=None)
FINISHED_UPLOAD: Final = table_prefix(0x65, "finished_uploads", lives.BOOKKEEPING, secret=None)
RELEASING: Final = table_prefix(0x66, "releasing", lives.BOOKKEEPING, secret=None)
ABANDONED: Final = table_prefix(0x67, "abandoned", lives.BOOKKEEPING, secret=None)
PREFIX_BYTES: Final = len(META)
# In the key of an inline body, any further bytes are the end of the body.
INLINE_KEY_BYTES: Final = PREFIX_BYTES + 16


class Tree(NamedTuple):
    """Two tables that hold rows by S3 key: the root nodes, and the deeper nodes of long keys."""

    root: bytes
    deep: bytes


OBJECTS: Final = Tree(OBJECT, OBJECT_DEEP)
UPLOADS: Final = Tree(UPLOADS_OF, UPLOADS_OF_DEEP)

# This row holds the record sum, and is the only one excluded from it.
STATE_KEY: Final = META + b"state"
FORMAT_KEY: Final = META + b"format"
FORMATION_KEY: Final = META + b"formation"
MEMBERS_KEY: Final = META + b"members"
REMOVED_KEY: Final = META + b"removed"
DROPPING_KEY: Final = META + b"dropping"
LEVEL_KEY: Final = META + b"level"  # Absent at the first level.
ROOT_KEY: Final = META + b"root"  # Names the root access key after a rotation.
# Present while the parts from before level 8 are being counted. It names the last counted part.
COUNTING_KEY: Final = META + b"counting"


def table_name(row_key: bytes) -> str:
    return TABLES[row_key[0]].name if row_key and row_key[0] in TABLES else "unknown"


def describe(row_key: bytes) -> str:
    """Return the table and key of a row for an error message."""
    if row_key.startswith(INLINE):
        row_key = row_key[:INLINE_KEY_BYTES]  # The rest is client data.
    return f"catalog table {table_name(row_key)}, key {row_key[PREFIX_BYTES:].hex()}"


def successor(prefix: bytes) -> bytes | None:
    """Return the smallest key above all keys that start with ``prefix``, or None if none exists."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes([stripped[-1] + 1]) if stripped else None


# --- objects --------------------------------------------------------------------------------------
def root_node(bucket_id: int, tree: Tree = OBJECTS) -> bytes:
    """Return the prefix of the rows for a bucket's short keys."""
    return tree.root + _U64.pack(bucket_id)


def deep_node(bucket_id: int, lead: bytes, tree: Tree = OBJECTS) -> bytes:
    """Return the prefix of the rows below ``lead``, which is one or more whole pieces."""
    return tree.deep + hashlib.blake2b(_U64.pack(bucket_id) + lead, digest_size=NODE_BYTES).digest()


def object_key(bucket_id: int, key: bytes) -> bytes:
    """Return the database key of an object's current version."""
    if len(key) <= PIECE:
        return OBJECT + _U64.pack(bucket_id) + key
    return tree_key(OBJECTS, bucket_id, key)


def tree_key(tree: Tree, bucket_id: int, key: bytes) -> bytes:
    """Return the database key of ``key`` in ``tree``."""
    if len(key) <= PIECE:
        return tree.root + _U64.pack(bucket_id) + key
    cut = (len(key) - 1) // PIECE * PIECE
    return deep_node(bucket_id, key[:cut], tree) + key[cut:]


def pointer_keys(bucket_id: int, key: bytes, tree: Tree = OBJECTS) -> list[bytes]:
    """Return the keys of the pointer rows that lead to a long ``key``, deepest first."""
    pointers = []
    for cut in range((len(key) - 1) // PIECE * PIECE, 0, -PIECE):
        start = cut - PIECE
        node = deep_node(bucket_id, key[:start], tree) if start else root_node(bucket_id, tree)
        pointers.append(node + key[start:cut] + _POINTER_END)
    return pointers


def is_pointer(row_key: bytes, tree: Tree = OBJECTS) -> bool:
    """Return whether a row belongs to ``tree``, and points to a deeper node."""
    node_bytes = 8 if row_key.startswith(tree.root) else NODE_BYTES
    return len(row_key) - PREFIX_BYTES - node_bytes > PIECE and row_key.startswith(tree)


def version_prefix(bucket_id: int, key: bytes) -> bytes:
    """Return the prefix of the rows for a key's noncurrent versions."""
    digest = hashlib.blake2b(key, digest_size=NODE_BYTES).digest()
    return VERSION + _U64.pack(bucket_id) + digest


def version_key(bucket_id: int, key: bytes, order: int) -> bytes:
    """Return the database key of a noncurrent version. Newer versions sort first."""
    return version_prefix(bucket_id, key) + _U64.pack(_ORDER_MAX - order)


_ORDER_MAX: Final = (1 << 64) - 1


def seek_key(node: bytes, rest: bytes) -> bytes:
    """Return where to seek in ``node`` for the first key that is not less than ``rest``."""
    return node + (rest if len(rest) <= PIECE else rest[:PIECE] + _POINTER_END)


# --- the other tables -----------------------------------------------------------------------------
def bucket_key(name: str) -> bytes:
    return BUCKET + name.encode()


def setting_key(bucket_id: int, setting: BucketSetting) -> bytes:
    return SETTING + _U64.pack(bucket_id) + bytes([setting.value])


def blob_key(blob: BlobId) -> bytes:
    return BLOB + blob


def inline_key(blob: BlobId, rest: bytes = b"") -> bytes:
    """Return the key of an inline body. ``rest`` is the body's tail (``records.inline_cut``)."""
    return INLINE + blob + rest


def missing_replica_prefix(node: NodeId) -> bytes:
    """Return the prefix of a node's missing replicas.

    No prefix begins with that of another node, because node ids contain no NUL.
    """
    return MISSING_REPLICA + node.encode() + b"\x00"


def missing_replica_key(node: NodeId, blob: BlobId) -> bytes:
    return missing_replica_prefix(node) + blob


def forgotten_key(index: int, blob: BlobId) -> bytes:
    return FORGOTTEN + _U64.pack(index) + blob


def tombstone_key(blob: BlobId) -> bytes:
    return TOMBSTONE + blob


def member_key(node: NodeId) -> bytes:
    return MEMBER + node.encode()


def access_key_key(access_key: AccessKeyId) -> bytes:
    return ACCESS_KEY + access_key.encode()


def request_key(request_id: RequestId) -> bytes:
    return REQUEST + request_id


def requests_of_key(index: int) -> bytes:
    return REQUESTS_OF + _U64.pack(index)


def digest_key(index: int) -> bytes:
    return DIGEST + _U64.pack(index)


def invocation_key(fingerprint: bytes) -> bytes:
    return INVOCATION + fingerprint


def invocation_expiry_key(expires_ms: int, fingerprint: bytes) -> bytes:
    return INVOCATION_EXPIRY + _U64.pack(expires_ms) + fingerprint


def upload_key(upload: UploadId) -> bytes:
    return UPLOAD + upload


def part_prefix(upload: UploadId) -> bytes:
    return PART + upload


def part_key(upload: UploadId, number: int) -> bytes:
    return PART + upload + number.to_bytes(2, "big")


def manifest_key(upload: UploadId) -> bytes:
    return MANIFEST + upload


def finished_upload_key(upload: UploadId) -> bytes:
    return FINISHED_UPLOAD + upload


def releasing_key(upload: UploadId) -> bytes:
    return RELEASING + upload


def abandoned_key(bucket_id: int) -> bytes:
    return ABANDONED + _U64.pack(bucket_id)


def behind(table: bytes) -> bytes:
    """Return a key above all keys of ``table`` and below those of the next table."""
    return bytes([table[0] + 1])


def first_index_of(blob: BlobId) -> int:
    """Return the applied index at which the blob's upload began."""
    return int.from_bytes(blob[:8], "big")
