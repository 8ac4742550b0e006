"""Writes the fragments of one upload in parallel, with short timeouts because a client waits."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Final

from sos.base.checksum import combine_crc64nvme, crc64nvme
from sos.base.errors import Corruption, Unavailable
from sos.base.limits import BLOCK_BYTES
from sos.base.names.node_id import name_of
from sos.base.timing.clock import Clock
from sos.base.timing.slowdown import Slowdown
from sos.blob.quorum_writer import BlobWriter
from sos.blob.replica_stream import Piece, ReplicaStream
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.store.writer import QUEUED_BYTES_MAX
from sos.catalog.schema.model import BlobId, Fragment, NodeId
from sos.shared.redundancy import Scheme

# In all, a write waits this long for its M slowest targets, plus the time that the others took.
_LAG_S: Final = 1.0
_LAG_PER_BLOCK_S: Final = 0.25
_STALL_S: Final = 10.0  # No single wait is longer.
_ROWS_IN_FLIGHT: Final = 3  # One is computed, one is being sent, and one is in a socket's buffer.


class SlowTargets(Unavailable):
    """The members ``nodes`` did not store their fragments in time."""

    def __init__(self, nodes: Sequence[NodeId]) -> None:
        super().__init__(f"timed out waiting for {', '.join(map(name_of, nodes))}")
        self.nodes = nodes


def working_bytes(size_bytes: int, scheme: Scheme) -> int:
    """Return the memory for parity and blocks in flight that a write needs besides the body."""
    fragment_bytes = -(-size_bytes // scheme.data)
    rows_bytes = scheme.total * min(fragment_bytes, _ROWS_IN_FLIGHT * BLOCK_BYTES)
    disk_queue_bytes = min(fragment_bytes, 2 * QUEUED_BYTES_MAX)
    return rows_bytes + disk_queue_bytes


class FragmentWriter:
    """One write, with a stream for each fragment. The streams start on construction."""

    def __init__(
        self,
        writer: BlobWriter,
        targets: Mapping[BlobId, PeerAddress],
        scheme: Scheme,
        size_bytes: int,
        clock: Clock,
        *,
        slowdown: Slowdown,
    ) -> None:
        self._writer = writer
        self._targets = targets
        self._scheme = scheme
        self._clock = clock
        self._slowdown = slowdown
        self._lag_left_s = _LAG_S
        self._changed = asyncio.Event()
        self._streams = [
            writer.open_fragment(member, blob, -(-size_bytes // scheme.data), self._changed.set)
            for blob, member in targets.items()
        ]

    async def write(self, rows: AsyncIterator[Sequence[memoryview]]) -> tuple[Fragment, ...]:
        """Return the fragments once all are durable. Raises: Unavailable, Corruption, DiskFull."""
        streams = self._streams
        sizes = [0] * len(streams)
        crcs = [0] * len(streams)
        async for row in rows:
            for column, block in enumerate(row):
                if block:
                    streams[column].push(piece := Piece(block, crc64nvme(block)))
                    crcs[column] = combine_crc64nvme(crcs[column], piece.crc, len(block))
                    sizes[column] += len(block)
            self._lag_left_s += _LAG_PER_BLOCK_S
            await self._wait_for_all(lambda stream: stream.queued_bytes < BLOCK_BYTES)
        for stream in streams:
            stream.push(None)
        await self._wait_for_all(lambda stream: stream.stored is not None)
        return tuple(map(_confirmed, streams, sizes, crcs, strict=True))

    def undo(self) -> None:
        """Delete all fragments in the background, so that a hung target delays nothing."""
        for stream, (blob, member) in zip(self._streams, self._targets.items(), strict=True):
            self._writer.undo(stream, member, blob)

    async def _wait_for_all(self, is_done: Callable[[ReplicaStream], bool]) -> None:
        began = self._clock.monotonic()
        await self._wait(is_done, self._scheme.data, self._slowdown.disk_timeout(_STALL_S))
        most_done_at = self._clock.monotonic()
        self._lag_left_s += most_done_at - began
        timeout = self._slowdown.lag_timeout(min(self._lag_left_s, _STALL_S))
        await self._wait(is_done, self._scheme.total, timeout)
        lag_s = self._clock.monotonic() - most_done_at
        self._lag_left_s = max(self._lag_left_s - lag_s, _LAG_PER_BLOCK_S)

    async def _wait(
        self,
        is_done: Callable[[ReplicaStream], bool],
        count: int,
        timeout: AbstractAsyncContextManager[None],
    ) -> None:
        """Wait until ``count`` streams are done. Raises: SlowTargets, the error of any stream."""

        def is_over() -> bool:
            for stream in self._streams:
                if stream.error is not None:
                    raise stream.error
            return sum(map(is_done, self._streams)) >= count

        if is_over():
            return
        try:
            async with timeout:
                while not is_over():
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            if not is_over():
                raise SlowTargets(
                    [stream.node for stream in self._streams if not is_done(stream)]
                ) from None


def _confirmed(stream: ReplicaStream, size_bytes: int, crc: int) -> Fragment:
    stored = stream.stored
    assert stored is not None
    if (stored.size_bytes, stored.crc64) != (size_bytes, crc.to_bytes(8)):
        raise Corruption(f"{name_of(stream.node)} stored other bytes than were sent")
    return Fragment(stored.blob_id, size_bytes, stored.crc64, stream.node)
