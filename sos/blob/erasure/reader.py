"""Reads ranges of encoded blobs, and recomputes fragments from their siblings.

A healthy read joins the data fragments, and decodes nothing. See docs/internals/blob-lifecycle.md.

Decoding a slice reads K fragments, most of which the client needs again as slices. To transfer them
only once, the gateway reads a whole blob or part of up to 17 MiB in one pass, and keeps the later
slices in memory. It also does so for a healthy blob whose slices are single blocks, to save round
trips. These reads share at most 64 MiB in each gateway, and less on a node with little memory.

All other reads proceed slice by slice, with a few blocks in memory for each open fragment. With L
data fragments lost, they read ``1 + L * (K - 1) / K`` times the blob's size.
"""

from collections import deque
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from typing import Final

from sos.base.limits import BLOCK_BYTES, MIB
from sos.blob.block_fetch import BlobRead, BlockFetcher, Blocks
from sos.blob.erasure.rows import RowReader, Source
from sos.blob.location import Stripe
from sos.blob.store.format import piece_stop
from sos.host.memory.memory_budget import MemoryBudget

Rows = AsyncGenerator[list[memoryview]]
_ONE_PASS_BYTES_MAX: Final = 17 * MIB  # A part of 16 MiB fits, also when it is encrypted.


class FragmentReader:
    """Reads the fragments of any blob. Each gateway has one."""

    def __init__(
        self, blocks: BlockFetcher, *, read_ahead_bytes: int, on_decoded: Callable[[int], None]
    ) -> None:
        """All reads together buffer up to ``read_ahead_bytes`` of slices that they need later."""
        self._blocks = blocks
        self._read_ahead = MemoryBudget(read_ahead_bytes)
        self._on_decoded = on_decoded

    def seems_readable(self, stripe: Stripe) -> bool:
        """Return whether enough fragments have a holder that is not known to be down."""
        return (
            sum(self._blocks.is_up(fragment.holders) for fragment in stripe.fragments)
            >= stripe.data_count
        )

    async def read(self, wanted: BlobRead, stripe: Stripe, start: int, stop: int) -> Blocks:
        """Yield ``[start, stop)`` of a blob. Raises: as ``RowReader.read``."""
        if stop - start == wanted.size_bytes and self._suits_one_pass(wanted, stripe):
            async with aclosing(self._read_in_one_pass(wanted, stripe)) as pieces:
                async for piece in pieces:
                    yield piece
            return
        for number, first, end in stripe.slices(start, stop):
            sources = self._sources(stripe, [number], end, is_resync=wanted.is_resync)
            async with aclosing(self._rows(stripe, [number], sources, first, end)) as rows:
                async for row in rows:
                    yield row.pop()

    def decode(self, stripe: Stripe, targets: Sequence[int], *, is_resync: bool = True) -> Rows:
        """Yield each row of ``targets``, from K other fragments. Raises: as ``RowReader.read``.

        As a last resort, a target without a holder is read from its quarantined file. The rows
        are unverified: the catalog accepts a rebuilt fragment only with its recorded checksum.
        """
        sources = [
            source
            for source in self._sources(stripe, targets, stripe.slice_bytes, is_resync=is_resync)
            if source.number not in targets or not stripe.fragments[source.number].holders
        ]
        return self._rows(stripe, targets, sources, 0, stripe.slice_bytes, verifies=False)

    def _suits_one_pass(self, wanted: BlobRead, stripe: Stripe) -> bool:
        """Return whether to read the whole blob with ``_read_in_one_pass``.

        That saves round trips for short slices, and a second transfer in a degraded read.
        """
        if wanted.size_bytes > min(_ONE_PASS_BYTES_MAX, self._read_ahead.free_bytes):
            return False
        data = stripe.fragments[: stripe.data_count]
        if all(self._blocks.is_up(fragment.holders) for fragment in data):
            return stripe.slice_bytes <= BLOCK_BYTES
        return True

    async def _read_in_one_pass(self, wanted: BlobRead, stripe: Stripe) -> Blocks:
        """Yield a whole blob. All slices are read together, and the later ones wait in memory."""
        targets = range(stripe.data_count)
        left_bytes = wanted.size_bytes
        sources = self._sources(stripe, targets, stripe.slice_bytes, is_resync=wanted.is_resync)
        slices = [deque[memoryview]() for _ in targets]
        rows = self._rows(stripe, targets, sources, 0, stripe.slice_bytes)
        self._read_ahead.take(left_bytes)
        try:
            for number, start, stop in stripe.slices(0, wanted.size_bytes):
                for position in range(start, stop, BLOCK_BYTES):
                    if number == 0:
                        for pieces, piece in zip(slices, await anext(rows), strict=True):
                            pieces.append(piece)
                    count = min(stop - position, BLOCK_BYTES)
                    left_bytes -= count
                    self._read_ahead.release(count)
                    yield slices[number].popleft()[:count]
        finally:
            self._read_ahead.release(left_bytes)
            await rows.aclose()

    async def _rows(
        self,
        stripe: Stripe,
        targets: Sequence[int],
        sources: list[Source],
        start: int,
        stop: int,
        *,
        verifies: bool = True,
    ) -> Rows:
        reader = RowReader(stripe, targets, sources, self._on_decoded, verifies=verifies)
        async with aclosing(reader):
            while start < stop:
                yield await reader.read(start, piece_stop(start, stop))
                start = piece_stop(start, stop)

    def _sources(
        self, stripe: Stripe, targets: Sequence[int], stop: int, *, is_resync: bool
    ) -> list[Source]:
        """Return the listed holders, best first, and then any member's unlisted or corrupt file."""
        blocks = self._blocks

        def cost(number: int) -> tuple[bool, bool, bool]:
            holders = stripe.fragments[number].holders
            return not blocks.is_up(holders), number not in targets, not blocks.is_local(holders)

        def source(number: int, *, is_listed: bool) -> Source:
            blob_id, size_bytes, crc64, holders = stripe.fragments[number]
            wanted = BlobRead(
                blob_id, size_bytes, crc64, holders if is_listed else (), is_resync=is_resync
            )
            wanted.allow_quarantined = not is_listed
            wanted.may_move = False
            return Source(blocks, number, wanted, stop)

        numbers = sorted(range(len(stripe.fragments)), key=cost)
        listed = [
            source(number, is_listed=True) for number in numbers if stripe.fragments[number].holders
        ]
        return listed + [source(number, is_listed=False) for number in numbers]
