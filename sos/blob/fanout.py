"""Fans one write out to its replica streams, and decides which members to wait for.

The write proceeds at the speed of the fastest quorum. It waits for a lagging member beyond the
quorum for a total of ``_LAG_GRACE_S`` plus a fifth of the upload's duration. Then it drops that
member, which gets its replica from resync later.
"""

import asyncio
from collections.abc import Callable, Collection
from typing import Final

from msgspec import Struct

from sos.base.checksum import combine_crc64nvme
from sos.base.disk_health import DEADLINE_FACTOR_MAX, deadline_factor
from sos.base.errors import DiskFull, FatalStop, NoMajority, StorageFull, Unavailable
from sos.base.failpoints import hit
from sos.base.limits import BLOB_DURABLE_S_MAX
from sos.base.timing.clock import Clock
from sos.base.timing.slowdown import Slowdown
from sos.blob.replica_stream import Piece, ReplicaStream
from sos.blob.rpc.errors import PeerFull
from sos.catalog.schema.model import BlobId, Fragment, NodeId
from sos.shared.redundancy import Scheme

_LAG_GRACE_S: Final = 0.25
_LAG_GRACE_SHARE: Final = 0.2
_STALL_S: Final = 10.0  # The write fails if the quorum accepts no data for this long.
_FULL_ERRORS: Final = (DiskFull, PeerFull)


class WrittenBlob(Struct, frozen=True, kw_only=True):
    """A blob that is durable on ``holders``, which are at least a write quorum unless some failed.

    ``crc64`` is the CRC64NVME of the whole blob, as 8 raw bytes. ``failed`` are the members that
    refused the blob or broke off, if the write had substitutes for them. ``unconfirmed`` are the
    members that had not answered, and may still store the blob.
    """

    blob_id: BlobId
    size_bytes: int
    crc64: bytes
    holders: tuple[NodeId, ...]
    failed: tuple[NodeId, ...] = ()
    unconfirmed: tuple[NodeId, ...] = ()
    met_full_disk: bool = False  # A member refused the blob for lack of space.
    scheme: Scheme | None = None  # If set, the blob has durable ``fragments`` and no holders.
    fragments: tuple[Fragment, ...] = ()


class FanOut:
    """One write in progress, with a replica stream for each member."""

    def __init__(
        self,
        *,
        blob_id: BlobId,
        quorum: int,
        clock: Clock,
        slowdown: Slowdown,
        substitutes: int = 0,
    ) -> None:
        self.blob_id = blob_id
        self.streams: list[ReplicaStream] = []
        self._has_moved = False
        self._waiter: asyncio.Future[None] | None = None
        self._full_quorum = quorum
        self._quorum = quorum  # Falls as members fail, but never below ``_quorum_min``.
        self._has_substitutes = substitutes > 0
        self._quorum_min = max(quorum - substitutes, 1)
        self._clock = clock
        self._slowdown = slowdown
        self._started = clock.monotonic()
        self._held_s = 0.0  # Time spent waiting only for members beyond the quorum.
        self._size_bytes = 0
        self._crc64 = 0

    def moved(self) -> None:
        """Wake the writer. A stream calls this when it has taken a piece or ended."""
        self._has_moved = True
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def push(self, piece: Piece, window_bytes: int) -> None:
        """Queue ``piece`` on every stream, and wait until the next piece may follow.

        Raises: Unavailable, FatalStop.
        """
        count = len(piece.data)
        if self._size_bytes:
            self._crc64 = combine_crc64nvme(self._crc64, piece.crc, count)
        else:
            self._crc64 = piece.crc
        self._size_bytes += count
        for stream in self.streams:
            if stream.is_alive:
                stream.push(piece)
        while True:
            self._has_moved = False
            self._lower_quorum_or_fail()
            alive = [stream for stream in self.streams if stream.is_alive]
            behind = [stream for stream in alive if stream.queued_bytes > window_bytes]
            if not behind:
                return
            if len(alive) - len(behind) >= self._quorum:
                await self._hold_for(behind)
            elif not await self._wait_for_disks(_STALL_S):
                raise self._unavailable()

    async def _hold_for(self, behind: list[ReplicaStream]) -> None:
        """Wait for lagging members beyond the quorum while the grace time lasts, then drop them."""
        before = self._clock.monotonic()
        budget_s = (
            self._slowdown.stretched(_LAG_GRACE_S)
            + _LAG_GRACE_SHARE * (before - self._started)
            - self._held_s
        )
        if budget_s > 0:
            await self._wait(budget_s)
            self._held_s += self._clock.monotonic() - before
            return
        for stream in behind:
            stream.abort_stream("fell behind")

    def drop_members(self, nodes: Collection[NodeId]) -> None:
        """Drop each of ``nodes`` that has data buffered, provided that a quorum remains."""
        alive = [stream for stream in self.streams if stream.is_alive]
        if sum(stream.node not in nodes for stream in alive) >= self._quorum:
            for stream in alive:
                if stream.node in nodes and stream.unsent_bytes:
                    stream.abort_stream("fell behind")

    def finish(self) -> None:
        """Signal the end of the body, so that each stream commits."""
        for stream in self.streams:
            if stream.is_alive:
                stream.push(None)

    async def wait_for_quorum(self) -> None:
        """Wait until the blob is durable on a write quorum. Raises: Unavailable, FatalStop.

        A write with ``substitutes`` may end with that many replicas too few, if members fail. The
        caller must then store the missing replicas on the substitutes.
        """
        has_first_ack = False
        began_s = self._clock.monotonic()
        while True:
            self._has_moved = False
            self._lower_quorum_or_fail()
            stored = sum(self.holds(stream) for stream in self.streams)
            if self._quorum < self._full_quorum and self._is_overloaded(began_s):
                raise self._unavailable()
            if stored and not has_first_ack:
                has_first_ack = True
                hit("put.replicate.one_ack")
            if stored >= self._quorum:
                return
            if not await self._wait(BLOB_DURABLE_S_MAX):
                raise self._unavailable()

    def _is_overloaded(self, began_s: float) -> bool:
        """Return whether the write should fail now instead of waiting for substitutes.

        This is so when half of the time is used up and the cluster's disks are at their slowest. A
        substitute would then be just as slow, and the client would time out first.
        """
        is_late = self._clock.monotonic() - began_s > BLOB_DURABLE_S_MAX / 2
        return is_late and deadline_factor(self._slowdown.disk_wait_s()) == DEADLINE_FACTOR_MAX

    async def wait_for_rest(self, seconds: float, is_suspect: Callable[[NodeId], bool]) -> None:
        """Wait up to ``seconds`` for the remaining members, except suspect ones.

        Raises: FatalStop.
        """
        deadline = self._clock.monotonic() + seconds
        while True:
            self._has_moved = False
            self._lower_quorum_or_fail()
            left_s = deadline - self._clock.monotonic()
            awaited = (
                stream for stream in self.streams if stream.is_alive and not is_suspect(stream.node)
            )
            if left_s <= 0 or not any(awaited):
                return
            await self._wait(left_s)

    def holds(self, stream: ReplicaStream) -> bool:
        """Return whether ``stream`` has durably stored exactly the bytes that were sent."""
        stored = stream.stored
        return (
            stored is not None
            and stored.size_bytes == self._size_bytes
            and stored.crc64 == self._crc64.to_bytes(8, "big")
        )

    def result(self) -> WrittenBlob:
        """Return the blob with the members on which it is durable now."""
        return WrittenBlob(
            blob_id=self.blob_id,
            size_bytes=self._size_bytes,
            crc64=self._crc64.to_bytes(8, "big"),
            holders=tuple(stream.node for stream in self.streams if self.holds(stream)),
            failed=tuple(self._failed()) if self._has_substitutes else (),
            unconfirmed=tuple(stream.node for stream in self.streams if stream.is_unconfirmed),
            met_full_disk=self._has_substitutes and self._met_full_disk(),
        )

    def _failed(self) -> list[NodeId]:
        """Return the members without a replica, except those that were only slow.

        A slow member counts too if the quorum is incomplete without it.
        """
        has_quorum = self._quorum == self._full_quorum
        return [
            stream.node
            for stream in self.streams
            if not (stream.is_alive or self.holds(stream) or (stream.was_dropped and has_quorum))
        ]

    async def _wait_for_disks(self, seconds: float) -> bool:
        """Like ``_wait``, but extend the timeout if the disks are slow or become slow meanwhile."""
        waited_s = 0.0
        while (allowed_s := self._slowdown.disk_stretched(seconds)) > waited_s:
            if await self._wait(allowed_s - waited_s):
                return True
            waited_s = allowed_s
        return False

    async def _wait(self, seconds: float) -> bool:
        """Wait until a stream makes progress. Return False on timeout."""
        if not self._has_moved:
            loop = asyncio.get_running_loop()
            self._waiter = loop.create_future()
            timer = loop.call_later(seconds, self._wake)
            try:
                await self._waiter
            finally:
                timer.cancel()
        return self._has_moved

    def _lower_quorum_or_fail(self) -> None:
        """Lower the quorum to the number of streams that can still store the blob.

        Raises: Unavailable if the substitutes cannot make up the difference, and FatalStop.
        """
        possible = 0
        for stream in self.streams:
            if isinstance(stream.error, FatalStop):
                # After a disk error, this process must not acknowledge any write.
                raise stream.error
            possible += stream.is_alive or self.holds(stream)
        if possible < self._quorum_min:
            raise self._unavailable()
        self._quorum = min(self._quorum, possible)

    def _unavailable(self) -> Unavailable:
        reasons = "; ".join(
            f"{stream.node}: {stream.error}" for stream in self.streams if stream.error
        )
        message = f"no write quorum of {self._full_quorum}: {reasons or 'too few members answer'}"
        return StorageFull(message) if self._met_full_disk() else NoMajority(message)

    def _met_full_disk(self) -> bool:
        return any(isinstance(stream.error, _FULL_ERRORS) for stream in self.streams)
