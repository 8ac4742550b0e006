"""Writes a new blob to the members that placement chooses, and substitutes those that fail.

Members that are known to be down or full are passed over before the first byte. The client's bytes
cannot be read twice, so a member that fails later is substituted by copying a finished replica.
"""

from collections.abc import AsyncIterator, Collection, Sequence
from copy import replace
from typing import Final

from sos.base.errors import Corruption, NoMajority, StorageFull, Unavailable
from sos.base.limits import MIB
from sos.blob.fanout import WrittenBlob
from sos.blob.quorum_writer import BlobWriter
from sos.blob.reader import BlobReader, BlobStream
from sos.blob.rpc.handshake import PeerAddress
from sos.catalog.placement import Placement
from sos.catalog.schema.model import BlobId, NodeId
from sos.service.replicas.peers import MemberAddresses

# The client waits while a replica is copied. A larger blob that has its quorum is left to repair.
COPY_BYTES_MAX: Final = 64 * MIB


class PlacedWriter:
    """Writes blobs to a write quorum of their placement."""

    def __init__(self, members: MemberAddresses, writer: BlobWriter, reader: BlobReader) -> None:
        self._members = members
        self._writer = writer
        self._reader = reader

    async def write(
        self,
        blob: BlobId,
        chunks: AsyncIterator[bytes | memoryview],
        placement: Placement,
        *,
        without_room: Collection[NodeId] = (),
        size_bytes: int | None = None,
    ) -> WrittenBlob:
        """Store ``chunks`` on the blob's targets, passing over the members ``without_room``.

        Raises: Unavailable, and the errors of ``chunks``. No replica remains after an error.
        """
        quorum = placement.write_quorum
        replicas = placement.policy.replicas
        addresses = {member.node: member for member in self._members.staying()}
        avoid = self._avoided().union(without_room)
        ranked = placement.rank(blob, avoid=avoid)
        usable = [node for node in ranked if node not in avoid]
        # As a last resort the avoided members are tried too, because one may just have come back.
        chosen = (usable if len(usable) >= quorum else ranked)[:replicas]
        written = await self._writer.write(
            chunks,
            blob_id=blob,
            members=[addresses[node] for node in chosen],
            quorum=quorum,
            substitutes=max(len(usable) - len(chosen), 0),
            size_bytes=size_bytes,
        )
        if not written.failed:
            return written
        return await self._substitute(written, placement, addresses, tried={*chosen})

    async def drop(self, blob: BlobId) -> None:
        """Ask all members to delete a blob that nothing references. This is best effort."""
        await self._writer.drop(blob, self._members.all())

    async def drop_fragments(self, written: WrittenBlob) -> None:
        """Like ``drop``, for a blob that was encoded on arrival."""
        for fragment in written.fragments:
            assert fragment.holder is not None
            await self._writer.drop(fragment.blob, self._members.of(frozenset((fragment.holder,))))

    async def open(self, source: WrittenBlob) -> BlobStream:
        """Open a blob that no command references yet. Raises: Unavailable, Corruption."""
        found = self._members.locate(source)
        return await self._reader.open(
            blob_id=source.blob_id,
            size_bytes=source.size_bytes,
            crc64=source.crc64,
            holders=found.holders,
            stripe=found.stripe,
        )

    def _avoided(self) -> set[NodeId]:
        """Return the members that are slow, unreachable or full."""
        slow = {
            member.node for member in self._members.staying() if self._writer.is_impaired(member)
        }
        return slow | self._members.down_or_full()

    async def _substitute(
        self,
        written: WrittenBlob,
        placement: Placement,
        addresses: dict[NodeId, PeerAddress],
        tried: set[NodeId],
    ) -> WrittenBlob:
        """Copy the blob to the next members of its ranking, one for each that failed."""
        quorum = placement.write_quorum
        wanted_count = len(written.holders) + len(written.failed)
        wanted_count = max(wanted_count, quorum) if written.size_bytes <= COPY_BYTES_MAX else quorum
        cause = StorageFull if written.met_full_disk else NoMajority
        error: Unavailable = cause(f"no write quorum of {quorum}: too few members took the blob")
        try:
            while (missing_count := wanted_count - len(written.holders)) > 0:
                skipped = tried | self._avoided()
                ranked = placement.rank(written.blob_id, avoid=skipped, holders=written.holders)
                spares = [node for node in ranked if node not in skipped][:missing_count]
                if not spares:
                    break
                tried.update(spares)
                try:
                    added = await self._copy_to(written, [addresses[node] for node in spares])
                except Unavailable as failure:
                    error = failure
                else:
                    written = replace(
                        written,
                        holders=written.holders + added.holders,
                        unconfirmed=written.unconfirmed + added.unconfirmed,
                    )
            if len(written.holders) < quorum:
                raise error
        except BaseException:
            self._writer.drop_later(written, [addresses[node] for node in tried])
            raise
        return written

    async def _copy_to(self, source: WrittenBlob, members: Sequence[PeerAddress]) -> WrittenBlob:
        """Copy a blob to ``members``. Raises: Unavailable if none of them stores it."""
        try:
            async with await self.open(source) as stream:
                return await self._writer.write(
                    as_bytes(stream),
                    blob_id=source.blob_id,
                    members=members,
                    quorum=len(members),
                    substitutes=len(members),
                    size_bytes=source.size_bytes,
                )
        except Corruption as error:
            raise NoMajority(f"a new replica cannot be read back: {error}") from error


async def as_bytes(stream: BlobStream) -> AsyncIterator[bytes]:
    """Yield copies of a stream's blocks, whose buffers the stream reuses."""
    async for view in stream:
        yield bytes(view)
