"""What an upload needs of erasure coding. ``sos.service.erasure.on_arrival`` implements it."""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Protocol

from sos.blob.fanout import WrittenBlob
from sos.catalog.schema.model import BlobId, NodeId
from sos.shared.redundancy import Scheme

type Buffer = bytes | memoryview
type Replicate = Callable[[AsyncIterator[Buffer]], Awaitable[WrittenBlob]]


class Encoder(Protocol):
    """Erasure-codes bodies on arrival."""

    def scheme_for(self, bucket: str) -> Scheme | None:
        """Return the scheme for a new body in ``bucket``, or None if it gets replicas."""

    def part_bytes(self, bucket: str) -> int | None:
        """Return a size at which parts in ``bucket`` can be encoded, if there is one."""

    def can_encode(self, blob: BlobId, size_bytes: int, scheme: Scheme, full: set[NodeId]) -> bool:
        """Return whether ``write`` would try fragments, if the members ``full`` take none."""

    def count_commit(self, *, is_listed: bool) -> None:
        """Count a body whose fragments the catalog has listed or refused."""

    async def write(
        self,
        blob: BlobId,
        chunks: AsyncIterator[Buffer],
        size_bytes: int | None,
        scheme: Scheme,
        replicate: Replicate,
    ) -> WrittenBlob:
        """Make all fragments durable, or else pass the bytes on. Raises: as ``replicate``."""
