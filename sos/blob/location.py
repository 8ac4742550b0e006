"""Where a blob's bytes can be read: from whole replicas, or from fragments."""

from collections.abc import Sequence
from typing import NamedTuple

from sos.blob.rpc.handshake import PeerAddress
from sos.catalog.schema.model import BlobId


class Fragment(NamedTuple):
    """A fragment with the address of its holder, if it has one."""

    blob_id: BlobId
    size_bytes: int
    crc64: bytes
    holders: Sequence[PeerAddress]


class Stripe(NamedTuple):
    """The fragments of a blob. The first ``data_count`` are contiguous slices of it."""

    data_count: int
    fragments: tuple[Fragment, ...]

    @property
    def slice_bytes(self) -> int:
        """The size of a fragment. Only the slices at the blob's end can be shorter."""
        return self.fragments[0].size_bytes

    def slices(self, start: int, stop: int) -> list[tuple[int, int, int]]:
        """Map ``[start, stop)`` of the blob to fragment numbers, each with a start and a stop."""
        size = self.slice_bytes
        numbers = range(start // size, -(-stop // size)) if start < stop else ()
        return [
            (number, max(start - number * size, 0), min(stop - number * size, size))
            for number in numbers
        ]


class Location(NamedTuple):
    """The ``holders`` of a replicated blob, or the ``stripe`` of an encoded one."""

    holders: Sequence[PeerAddress] = ()
    stripe: Stripe | None = None

    def files(self, blob_id: BlobId) -> list[tuple[BlobId, Sequence[PeerAddress]]]:
        """Return the id and the holders of each file that a reader of the blob may need."""
        if self.stripe is None:
            return [(blob_id, self.holders)]
        return [(fragment.blob_id, fragment.holders) for fragment in self.stripe.fragments]
