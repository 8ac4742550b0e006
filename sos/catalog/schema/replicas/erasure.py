"""The commands of erasure coding. Pure.

A command that changes the form of a blob returns ``Done(existed=False)`` if apply refuses it.
"""

from typing import Final

from msgspec import Struct

from sos.catalog.schema.fields import BucketName
from sos.catalog.schema.footprints import footprint, no_keys
from sos.catalog.schema.model import BlobId, Fragment, NodeId
from sos.catalog.schema.replicas.placement import NodeCapacity
from sos.shared.redundancy import Scheme

ENCODED_BYTES_MIN: Final = 1 << 20  # Apply uses this, so a change needs a new feature level.
MARKS_MAX: Final = 256  # For one command. Each blob blocks the apply loop of every member briefly.


class SetErasure(Struct, frozen=True, kw_only=True):
    """Set the scheme, or None for off. ``nodes`` lets the first placement use the right weights."""

    scheme: Scheme | None
    nodes: tuple[NodeCapacity, ...] = ()
    min_bytes: int = ENCODED_BYTES_MIN  # Tests encode smaller blobs. The limit never rises again.


class SetErasureAge(Struct, frozen=True, kw_only=True):
    """Set the age at which a blob is encoded."""

    after_s: int
    is_explicit: bool = False  # See ``PlacementPolicy``.


class AgeMark(Struct, frozen=True, kw_only=True):
    """The leader had applied log ``index`` at this time of its wall clock."""

    time_ms: int
    index: int


class AgeMarks(Struct, frozen=True, kw_only=True):
    """The marks that give the age of the blobs that await encoding, oldest first."""

    marks: tuple[AgeMark, ...] = ()


@footprint(no_keys)
class RecordAgeMarks(Struct, frozen=True, kw_only=True):
    """Store the marks. Stale marks from a deposed leader can only delay the encoding."""

    state: AgeMarks


class SetBucketErasure(Struct, frozen=True, kw_only=True):
    """Set whether the blobs that are written to a bucket are exempt from encoding."""

    bucket: BucketName
    is_exempt: bool


@footprint(no_keys)
class MarkExempt(Struct, frozen=True, kw_only=True):
    """Give existing blobs of a bucket the bucket's current exemption, or clear their mark."""

    bucket: BucketName
    blobs: tuple[BlobId, ...]


class EncodeBlob(Struct, frozen=True, kw_only=True):
    """Replace a blob's replicas, or its fragments of another scheme, with ``fragments``.

    The fragments have fresh ids and are durable on their holders, and a decode has been verified.
    """

    blob: BlobId
    scheme: Scheme
    fragments: tuple[Fragment, ...]


class Swap(Struct, frozen=True, kw_only=True):
    """A durable fragment with a fresh id, which has the same bytes as the fragment ``old``."""

    old: BlobId
    new: Fragment


class ReplaceFragments(Struct, frozen=True, kw_only=True):
    """Swap in rebuilt or moved fragments of ``blob``, either all of them or none."""

    blob: BlobId
    swaps: tuple[Swap, ...]


class DecodeBlob(Struct, frozen=True, kw_only=True):
    """Replace a blob's fragments with the whole replicas on ``holders``.

    Before the replicas were written or verified, the proposer saw that the holders had no dropped
    row for the blob at ``checked_index``.
    """

    blob: BlobId
    holders: tuple[NodeId, ...]
    checked_index: int


@footprint(no_keys)
class AbandonFragments(Struct, frozen=True, kw_only=True):
    """Prevent any later command from listing these fragment ids.

    A fragment that the catalog already lists is not affected.
    """

    blobs: tuple[BlobId, ...]


ErasureCommand = (
    SetErasure
    | SetErasureAge
    | RecordAgeMarks
    | SetBucketErasure
    | MarkExempt
    | EncodeBlob
    | ReplaceFragments
    | DecodeBlob
    | AbandonFragments
)
