"""Writes an upload straight to its fragments, or else as replicas that are encoded later.

Parity needs bytes from the whole length of the body, and a client sends them only once. The body
therefore stays in memory until all K+M fragments are durable. It waits briefly for that memory,
because replicas that are encoded later cost the disks three times as much.

The M slowest targets may lag by a second, plus 0.25 s for each block and the time that the others
took. After that or any error, the gateway deletes the fragments in the background, and writes
replicas from the same memory. If apply refuses the fragments, the gateway reads them back and
writes replicas.

A store that receives a conversion falls back to its ``StreamingEncoder`` instead.
"""

from collections.abc import Collection
from contextlib import aclosing
from enum import StrEnum, auto
from typing import Final

from sos.base.errors import Corruption, DiskFull, Unavailable
from sos.base.failpoints import hit
from sos.base.limits import MIB, PART_BYTES_MIN
from sos.base.reporting.metrics import Metrics
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.blob.erasure.writer import FragmentWriter, SlowTargets, working_bytes
from sos.blob.fanout import WrittenBlob
from sos.blob.ids import BlobIds
from sos.blob.quorum_writer import BlobWriter
from sos.blob.retained_body import Chunks, RetainedBody, buffer_bytes
from sos.blob.rpc.errors import PeerFull
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.upload_memory import UploadMemory
from sos.catalog.rules.replicas.blob import scheme_on_arrival
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.model import BlobId, Fragment, NodeId
from sos.catalog.schema.replicas.erasure_tables import ENCODABLE, Encodable
from sos.catalog.schema.security.encryption import stored_size
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient
from sos.service.erasure.encoding import check_slices, encode
from sos.service.erasure.streaming import StreamingEncoder
from sos.service.objects.encoder import Replicate
from sos.service.replicas.peers import MemberAddresses
from sos.service.replicas.plan import Conditions, Planner
from sos.shared.redundancy import Scheme

# A client is slow if it sends less than this share of its body in one interval.
_CLIENT_SHARE_MIN: Final = 0.1
_CLIENT_INTERVAL_S: Final = 1.0
_AVOID_S: Final = 15.0  # A slow target gets no fragments for this long.
_PART_SIZES: Final = (PART_BYTES_MIN, 8 * MIB, 16 * MIB, 32 * MIB, 64 * MIB)
_PARALLEL_PARTS: Final = 8  # An import sends this many large objects at once.


class Fallback(StrEnum):
    """Why a body was written as replicas. The values are metric labels."""

    NO_TARGETS = auto()  # Fewer than K+M nodes are healthy and have room.
    TOO_LARGE = auto()  # The body and its parity exceed the whole memory budget.
    NO_MEMORY = auto()  # Other uploads held too much of that budget for too long.
    SLOW_CLIENT = auto()  # The body arrives slowly while other uploads need the memory.
    TARGET_SLOW = auto()
    TARGET_FULL = auto()
    FAILED = auto()
    REFUSED = auto()  # The scheme, the members or the bucket's setting changed meanwhile.


class ArrivalEncoder:
    """The ``Encoder`` of one gateway."""

    def __init__(
        self,
        access: CatalogClient,
        *,
        members: MemberAddresses,
        writer: BlobWriter,
        memory: UploadMemory,
        ids: BlobIds,
        clock: Clock,
        metrics: Metrics,
        streaming: StreamingEncoder | None = None,
    ) -> None:
        self._access = access
        self._members = members
        self._writer = writer
        self._memory = memory
        self._ids = ids
        self._clock = clock
        self._streaming = streaming
        self._avoided_until: dict[NodeId, float] = {}
        # The cached planner, with the arguments that built it.
        self._planner: tuple[object, Planner] | None = None
        self._outcomes = metrics.counter(
            "sos_erasure_arrivals",
            "Bodies that were encoded on arrival, or the reason why they were replicated instead",
            "outcome",
        )

    def scheme_for(self, bucket: str) -> Scheme | None:
        if self._access.link.state.policy.erasure is None:
            return None
        if not self._access.peek(placement_policy).encodes_on_arrival:
            return None
        return self._access.peek(lambda view: scheme_on_arrival(view, bucket))

    def part_bytes(self, bucket: str) -> int | None:
        if (scheme := self.scheme_for(bucket)) is None:
            return None
        share_bytes = self._memory.retained_bytes_max
        needed = {size: _needed_bytes(stored_size(size), scheme) for size in _PART_SIZES}
        if needed[PART_BYTES_MIN] > share_bytes:
            return None
        fitting = (size for size in _PART_SIZES if needed[size] * _PARALLEL_PARTS <= share_bytes)
        return max(fitting, default=PART_BYTES_MIN)

    def can_encode(self, blob: BlobId, size_bytes: int, scheme: Scheme, full: set[NodeId]) -> bool:
        return self._streaming is not None or not self._obstacle(blob, size_bytes, scheme, full)

    def count_commit(self, *, is_listed: bool) -> None:
        self._outcomes.add(1, "encoded" if is_listed else Fallback.REFUSED.value)

    async def write(
        self,
        blob: BlobId,
        chunks: Chunks,
        size_bytes: int | None,
        scheme: Scheme,
        replicate: Replicate,
    ) -> WrittenBlob:
        min_bytes = self._access.peek(_min_bytes)
        if size_bytes is not None and size_bytes < min_bytes:
            return await replicate(chunks)
        async with aclosing(RetainedBody(chunks, self._memory)) as body:
            with self._memory.upload():
                fallback = await self._reserve_memory(blob, body, size_bytes or 0, scheme)
                fallback = fallback or await self._receive(body, size_bytes or 0)
                if fallback is None and body.size_bytes >= min_bytes:
                    outcome = await self._encode(blob, body, scheme)
                    if isinstance(outcome, WrittenBlob):
                        return outcome
                    fallback = outcome
            async with aclosing(body.replay()) as replayed:
                if self._streaming and size_bytes and (targets := self._targets(blob, scheme)):
                    files = self._new_fragments(targets)
                    return await self._streaming.write(blob, replayed, size_bytes, scheme, files)
                if fallback is not None:
                    self._outcomes.add(1, fallback.value)
                return await replicate(replayed)

    async def _reserve_memory(
        self, blob: BlobId, body: RetainedBody, size_bytes: int, scheme: Scheme
    ) -> Fallback | None:
        """Reserve the body's memory. Return why it cannot be encoded on arrival, or None.

        All memory is reserved at once, because concurrent bodies could otherwise all run out
        halfway.
        """
        if obstacle := self._obstacle(blob, size_bytes, scheme, self._full(size_bytes, scheme)):
            return obstacle
        needed_bytes = _needed_bytes(size_bytes, scheme)
        if size_bytes and self._streaming is None:
            is_reserved = await self._memory.wait_to_retain(lambda: body.reserve(needed_bytes))
        else:
            is_reserved = body.reserve(needed_bytes)
        return None if is_reserved else Fallback.NO_MEMORY

    def _obstacle(
        self, blob: BlobId, size_bytes: int, scheme: Scheme, full: set[NodeId]
    ) -> Fallback | None:
        if _needed_bytes(size_bytes, scheme) > self._memory.retained_bytes_max:
            return Fallback.TOO_LARGE
        return None if self._targets(blob, scheme, full) else Fallback.NO_TARGETS

    def _full(self, size_bytes: int, scheme: Scheme) -> set[NodeId]:
        """Return the members without room for a fragment. A conversion may use their reserves."""
        if self._streaming is not None:
            return set()
        return self._members.without_room_for(size_bytes // scheme.data)

    async def _receive(self, body: RetainedBody, size_bytes: int) -> Fallback | None:
        """Receive the whole body into memory. Return why that was given up, or None.

        A slow client keeps its memory only while other uploads do not need it.
        """
        seen_bytes = 0
        while not await body.receive(self._access.link.slowdown.stretched(_CLIENT_INTERVAL_S)):
            is_slow = body.size_bytes - seen_bytes < _CLIENT_SHARE_MIN * (size_bytes or seen_bytes)
            # A complete body may be waiting for the ``WriteWindow``, and not for its client.
            awaits_admission = 0 < size_bytes == body.size_bytes
            if is_slow and not awaits_admission and self._memory.is_contended:
                return Fallback.SLOW_CLIENT
            seen_bytes = body.size_bytes
        return None if body.is_complete else Fallback.NO_MEMORY

    async def _encode(
        self, blob: BlobId, body: RetainedBody, scheme: Scheme
    ) -> WrittenBlob | Fallback:
        if not (targets := self._targets(blob, scheme, self._full(body.size_bytes, scheme))):
            return Fallback.NO_TARGETS
        # The first reservation was too small if the client announced no size.
        if not body.reserve(_needed_bytes(body.size_bytes, scheme)):
            return Fallback.NO_MEMORY
        try:
            fragments = await self._write_fragments(targets, body, scheme)
        except (Unavailable, Corruption, DiskFull) as error:
            log.info("erasure.arrival.failed", blob=blob.hex(), why=str(error))
            error.__traceback__ = None  # A stream keeps its error, whose frames hold blocks.
            return self._fallback_after(error)
        return WrittenBlob(
            blob_id=blob,
            size_bytes=body.size_bytes,
            crc64=body.crc.to_bytes(8),
            holders=(),
            scheme=scheme,
            fragments=fragments,
        )

    async def _write_fragments(
        self, targets: list[PeerAddress], body: RetainedBody, scheme: Scheme
    ) -> tuple[Fragment, ...]:
        files = self._new_fragments(targets)
        writer = FragmentWriter(
            self._writer,
            files,
            scheme,
            body.size_bytes,
            self._clock,
            slowdown=self._access.link.slowdown,
        )
        try:
            async with aclosing(encode(body.read, body.size_bytes, scheme)) as rows:
                fragments = await writer.write(rows)
            check_slices(fragments[: scheme.data], body.crc.to_bytes(8))
            hit("erasure.arrival.synced")
        except BaseException:
            writer.undo()
            raise
        return fragments

    def _new_fragments(self, targets: list[PeerAddress]) -> dict[BlobId, PeerAddress]:
        index = self._access.link.applied_index
        return {self._ids.of_fragment(index): member for member in targets}

    def _fallback_after(self, error: Exception) -> Fallback:
        if isinstance(error, SlowTargets):
            self._avoided_until |= dict.fromkeys(error.nodes, self._clock.monotonic() + _AVOID_S)
            return Fallback.TARGET_SLOW
        return Fallback.TARGET_FULL if isinstance(error, DiskFull | PeerFull) else Fallback.FAILED

    def _targets(
        self, blob: BlobId, scheme: Scheme, full: Collection[NodeId] = ()
    ) -> list[PeerAddress]:
        """Return a healthy member for each fragment, or an empty list."""
        state = self._access.link.state
        now = self._clock.monotonic()
        if state.policy.erasure != scheme:
            return []
        unusable = self._members.unreachable()
        staying = self._members.staying()
        if self._streaming is None:  # In a conversion, a slow member must take its share too.
            unusable.update(node for node, until in self._avoided_until.items() if now < until)
            unusable.update(member.node for member in staying if self._writer.is_impaired(member))
        healthy = {member.node: member for member in staying if member.node not in unusable}
        conditions = Conditions(tuple(healthy), (*state.without_room, *full))
        arguments = state.policy, state.members, conditions
        if self._planner is None or self._planner[0] != arguments:
            self._planner = arguments, Planner(*arguments)
        return [healthy[node] for node in self._planner[1].arrival_targets(blob)]


def _min_bytes(view: View) -> int:
    return (view.get(ENCODABLE, None) or Encodable()).min_bytes


def _needed_bytes(size_bytes: int, scheme: Scheme) -> int:
    return buffer_bytes(size_bytes) + working_bytes(size_bytes, scheme)
