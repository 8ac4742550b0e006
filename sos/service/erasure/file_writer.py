"""Writes several files to their members in step, under the resync rate limit.

A target closes a stream after 30 idle seconds, so that limit must allow about 100 KiB/s for each
fragment of the scheme.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing, suppress
from typing import NamedTuple

from msgspec import Struct

from sos.base.checksum import combine_crc64nvme, crc64nvme
from sos.base.concurrency import for_each, task_group
from sos.base.errors import Corruption, DiskFull, Unavailable
from sos.base.failpoints import hit
from sos.base.free_space import Claim
from sos.base.limits import BLOB_DURABLE_S_MAX, BLOCK_BYTES, RESYNC_PARALLEL_LARGE
from sos.base.names.node_id import name_of
from sos.blob.rate_limit import Throttle
from sos.blob.replica_stream import Target
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.connection import deadline
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.store.batch import SmallBlob
from sos.blob.store.files import BlobFiles
from sos.blob.store.format import Buffer
from sos.catalog.schema.model import BlobId, Fragment, NodeId
from sos.service.erasure.encoding import Rows
from sos.service.replicas.peers import MemberAddresses

Progress = Callable[[int], None]  # Receives the size of each block that was written.


class NewFile(NamedTuple):
    blob: BlobId
    node: NodeId
    claim: Claim
    # The expected checksum, if known. A file with other bytes is not committed.
    crc64: bytes | None = None


class FileWriter(Struct, frozen=True, kw_only=True):
    """Unlike a quorum write, a write here needs every member, and waits for the slowest."""

    members: MemberAddresses
    files: BlobFiles
    peers: PeerClient
    throttle: Throttle
    self_id: NodeId

    async def write(self, new: Sequence[NewFile], rows: Rows, progress: Progress) -> list[Fragment]:
        """Return the files once all are durable. Raises: Unavailable, Corruption, DiskFull."""
        sizes = [0] * len(new)
        crcs = [0] * len(new)
        async with AsyncExitStack() as stack, aclosing(rows):
            targets = [await stack.enter_async_context(self._open(file)) for file in new]
            async for row in rows:
                # Compute all checksums before the first wait. If a block is corrupted in memory
                # during a wait, its holder then detects that.
                for column, crc in enumerate([crc64nvme(block) for block in row]):
                    if size_bytes := len(row[column]):
                        async with deadline(self.peers.slowdown, BLOB_DURABLE_S_MAX):
                            await targets[column].write(row[column], crc)
                        crcs[column] = combine_crc64nvme(crcs[column], crc, size_bytes)
                        sizes[column] += size_bytes
                        progress(size_bytes)
                        await self.throttle(size_bytes)
                hit("erasure.fragment.partial")
                # Yield to client requests. With cached blocks and a high rate limit, nothing else
                # in this loop waits.
                await asyncio.sleep(0)
            commits = map(_commit, targets, new, sizes, crcs, strict=True)
            outcomes = await asyncio.gather(*commits, return_exceptions=True)
        written = []
        for outcome in outcomes:
            if isinstance(outcome, BaseException):
                row = ()  # The error and this frame form a cycle, which must not keep blocks.
                raise outcome
            written.append(outcome)
        return written

    async def collect(self, rows: Rows, progress: Progress) -> list[Buffer]:
        """Return the content of each file of ``rows``, under the rate limit."""
        received = []
        async with aclosing(rows):
            async for row in rows:
                received.append(row)
                size_bytes = sum(map(len, row))
                progress(size_bytes)
                await self.throttle(size_bytes)
        if len(received) == 1:
            return [*received[0]]
        return [b"".join(blocks) for blocks in zip(*received, strict=True)]

    async def write_whole(self, new: Mapping[NewFile, SmallBlob]) -> None:
        """Make collected files durable. The local ones share their syncs.

        Raises: Unavailable, Corruption, DiskFull.
        """
        async with task_group() as tasks:
            local = [blob for file, blob in new.items() if file.node == self.self_id]
            tasks.create_task(self.files.store_small(local))
            remote = (file for file in new if file.node != self.self_id)
            await for_each(remote, lambda file: self._send(file, new[file]), RESYNC_PARALLEL_LARGE)

    async def _send(self, new: NewFile, blob: SmallBlob) -> None:
        data = memoryview(blob.data)
        async with self._open(new) as target:
            for start in range(0, len(data), BLOCK_BYTES):
                block = data[start : start + BLOCK_BYTES]
                async with deadline(self.peers.slowdown, BLOB_DURABLE_S_MAX):
                    await target.write(block, crc64nvme(block))
            await _commit(target, new, len(data), blob.crc)

    async def discard(self, new: Sequence[NewFile]) -> None:
        """Try to delete files that no command will list. Garbage collection finds the rest."""
        for file in new:
            with suppress(Unavailable, DiskFull):
                if file.node == self.self_id:
                    await self.files.drop(file.blob)
                elif not self.peers.is_down(address := self._address(file.node)):
                    await self.peers.drop(address, file.blob)

    def _open(self, new: NewFile) -> AbstractAsyncContextManager[Target]:
        if new.node == self.self_id:
            return self.files.create(new.blob, claim=new.claim)
        return self.peers.put(self._address(new.node), new.blob, new.claim)

    def _address(self, node: NodeId) -> PeerAddress:
        if not (found := self.members.of(frozenset((node,)))):
            raise Unavailable(f"{name_of(node)} is not a member")
        return found[0]


async def _commit(target: Target, new: NewFile, size_bytes: int, crc: int) -> Fragment:
    crc64 = crc.to_bytes(8)
    if new.crc64 not in (None, crc64):
        raise Corruption("the restored bytes do not match the checksum in the catalog")
    stored = await target.commit()
    if (stored.size_bytes, stored.crc64) != (size_bytes, crc64):
        raise Corruption(f"{name_of(new.node)} stored other bytes than were sent")
    return Fragment(new.blob, size_bytes, crc64, new.node)
