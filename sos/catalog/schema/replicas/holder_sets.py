"""The index of blobs by holder set. Pure.

The index exists from feature level 10 on, or from the first time that the number of replicas is set
to a number. It has one row for each blob and one counter for each distinct set of holders, so
questions about replication need no scan of the blobs. ``sos.catalog.store.writing.holder_index``
maintains it.
"""

import hashlib
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from msgspec import Struct

from sos.base.features import LEVEL_HOLDER_INDEX
from sos.catalog.schema import keys, lives
from sos.catalog.schema.model import BlobId, NodeId
from sos.catalog.schema.tables import Table, declare_table, state_key
from sos.shared.redundancy import Scheme

_DIGEST_BYTES: Final = 16


class HolderIndexState(Struct, frozen=True, kw_only=True):
    """The state of the index, and how the catalog tracks replicas."""

    # True while the number of replicas is a number. Members then have no missing-replica rows.
    is_partial: bool
    since_index: int  # The log index at which ``is_partial`` last changed.
    # While the backfill runs, the id of the last indexed blob. None once every blob is indexed.
    position: bytes | None

    def counts_missing(self, level: int) -> bool:
        """Return whether the index, in place of rows, keeps each member's missing replicas."""
        return level >= LEVEL_HOLDER_INDEX and self.position is None and not self.is_partial

    def covers(self, blob: BlobId) -> bool:
        """Return whether the index includes ``blob``. The backfill will find the other blobs."""
        return self.position is None or blob <= self.position


class HolderSet(Struct, frozen=True, kw_only=True):
    """The blobs that have exactly these holders. A set without blobs has no row.

    ``holders`` is sorted, can be empty, and can include learners and removed members. With a
    ``scheme``, the blobs are encoded, and each holder has one fragment of each. The fragments' own
    rows are in no set.
    """

    holders: tuple[NodeId, ...]
    blob_count: int
    size_bytes: int
    scheme: Scheme | None = None

    @property
    def node_bytes(self) -> int:
        """The bytes that each holder stores, without the padding of fragments."""
        return self.size_bytes if self.scheme is None else -(-self.size_bytes // self.scheme.data)


def set_key(holders: Sequence[NodeId], scheme: Scheme | None) -> tuple[str, ...]:
    """Return the key of a set in ``HOLDER_SETS``. No node id looks like a scheme."""
    return tuple(holders) if scheme is None else (str(scheme), *holders)


def holders_digest(holders: Sequence[str]) -> bytes:
    """Return the digest of a ``set_key``. It is unambiguous: node ids contain no NUL."""
    return _digest(tuple(holders))


@lru_cache(maxsize=1024)  # Apply needs a digest several times for each blob.
def _digest(holders: tuple[str, ...]) -> bytes:
    return hashlib.blake2b("\0".join(holders).encode(), digest_size=_DIGEST_BYTES).digest()


# This table has one row once the index exists.
HOLDER_INDEX: Final[Table[None, HolderIndexState]] = declare_table(
    0x84, "holder_index", HolderIndexState, lives.LOCAL, secret=None, tag=180, key=state_key
)
HOLDER_SETS: Final[Table[Sequence[str], HolderSet]] = declare_table(
    0x85, "holder_sets", HolderSet, lives.LOCAL, secret=None, tag=181, key=holders_digest
)
# The key is the digest of the holders and the blob id. The rows have no body.
BLOBS_BY_HOLDERS: Final = keys.table_prefix(0x86, "blobs_by_holders", lives.LOCAL, secret=None)


def indexed_prefix(holders: Sequence[NodeId], scheme: Scheme | None = None) -> bytes:
    """Return the prefix of the index rows of a holder set. The blob id follows it."""
    return BLOBS_BY_HOLDERS + _digest(set_key(holders, scheme))
