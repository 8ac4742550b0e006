"""Writes a body of known size straight to its fragments, without keeping the body in memory.

Data fragments are consecutive slices, so each one is written as its bytes arrive. The last slice is
written together with the parity, for which the earlier fragments are read back.

After a failure the bytes are gone, so the sender must repeat the body. Only a MinIO conversion uses
this encoder: it can repeat a body, and its disks have no space for whole replicas.
"""

from collections.abc import Mapping, Sequence
from contextlib import aclosing

from sos.base.checksum import crc64nvme
from sos.base.errors import Corruption, DiskFull, Unavailable
from sos.base.free_space import Claim, Purpose
from sos.blob.block_fetch import BlobRead, Blocks
from sos.blob.fanout import WrittenBlob
from sos.blob.reader import BlobReader
from sos.blob.retained_body import Chunks
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.store.files import BlobFiles
from sos.catalog.schema.model import BlobId, Fragment, NodeId
from sos.service.erasure.encoding import Rows, check_slices, encode, whole_blocks
from sos.service.erasure.file_writer import FileWriter, NewFile
from sos.service.ingest.bodies import Splitter
from sos.service.replicas.peers import MemberAddresses
from sos.shared.redundancy import Scheme


class _Body:
    """Hands out consecutive slices of a stream. ``crc`` covers all bytes so far."""

    def __init__(self, chunks: Chunks, size_bytes: int) -> None:
        self.size_bytes = size_bytes
        self.crc = 0
        self._splitter = Splitter(chunks, size_bytes)

    async def take(self, size_bytes: int) -> Blocks:
        async with aclosing(self._splitter.take(size_bytes)) as pieces:
            async for piece in pieces:
                self.crc = crc64nvme(piece, self.crc)
                yield piece


class StreamingEncoder:
    """Encodes a body as it arrives. A write waits for the slowest target, and has no rate limit."""

    def __init__(
        self,
        *,
        members: MemberAddresses,
        files: BlobFiles,
        peers: PeerClient,
        reader: BlobReader,
        self_id: NodeId,
    ) -> None:
        self._members = members
        self._reader = reader
        self._writer = FileWriter(
            members=members, files=files, peers=peers, throttle=_unlimited, self_id=self_id
        )

    async def write(
        self,
        blob: BlobId,
        chunks: Chunks,
        size_bytes: int,
        scheme: Scheme,
        targets: Mapping[BlobId, PeerAddress],
    ) -> WrittenBlob:
        """Make all fragments durable, or none. Raises: Unavailable, the errors of ``chunks``."""
        # The claim of a repair may use a member's disk reserve. That member then reports that it is
        # full, and later bodies avoid it.
        claim = Claim(Purpose.REPAIR, size_bytes // scheme.data)
        new = [NewFile(fragment, member.node, claim) for fragment, member in targets.items()]
        body = _Body(chunks, size_bytes)
        try:
            fragments = await self._write_fragments(new, body, scheme)
            check_slices(fragments[: scheme.data], body.crc.to_bytes(8))
        except BaseException as error:
            await self._writer.discard(new)
            if isinstance(error, Corruption | DiskFull):
                raise Unavailable(f"cannot store a fragment: {error}") from error
            raise
        return WrittenBlob(
            blob_id=blob,
            size_bytes=size_bytes,
            crc64=body.crc.to_bytes(8),
            holders=(),
            scheme=scheme,
            fragments=tuple(fragments),
        )

    async def _write_fragments(
        self, new: Sequence[NewFile], body: _Body, scheme: Scheme
    ) -> list[Fragment]:
        slice_bytes = -(-body.size_bytes // scheme.data)
        last = scheme.data - 1
        earlier: list[Fragment] = []
        for file in new[:last]:
            blocks = whole_blocks(body.take(slice_bytes), slice_bytes)
            earlier += await self._writer.write([file], _as_rows(blocks), lambda _: None)

        def read_slice(start: int, stop: int) -> Blocks:
            if (number := start // slice_bytes) == last:
                return body.take(stop - start)
            holders = self._members.of(frozenset((new[number].node,)))
            source = BlobRead(new[number].blob, slice_bytes, earlier[number].crc64, holders)
            source.may_move = False
            return self._reader.read(source, 0, slice_bytes)

        rows = _from_column(encode(read_slice, body.size_bytes, scheme), last)
        return earlier + await self._writer.write(new[last:], rows, lambda _: None)


async def _as_rows(blocks: Blocks) -> Rows:
    async with aclosing(blocks):
        async for block in blocks:
            yield [block]


async def _from_column(rows: Rows, first: int) -> Rows:
    async with aclosing(rows):
        async for row in rows:
            yield row[first:]


async def _unlimited(size_bytes: int) -> None:
    """A ``Throttle`` that never waits."""
