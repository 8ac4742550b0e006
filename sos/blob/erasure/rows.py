"""Reads fragments block by block, and decodes the blocks that cannot be read.

A row is the same range, within one block, of each fragment. Any K verified pieces of a row give
all the others, so different rows may use different fragments.

Before it sends decoded pieces, the gateway computes a parity piece back from them and compares it.
Parity itself is verified before it is stored. A fragment that is decoded from start to end must
also match its checksum in the catalog before its last piece is sent.
"""

import asyncio
from collections.abc import Callable, Sequence

from sos.base.checksum import crc64nvme
from sos.base.errors import BlobLost, Corruption, ReplicasUnreachable, Unavailable
from sos.base.limits import BLOCK_BYTES
from sos.blob.block_fetch import BlobRead, BlockFetcher, Blocks
from sos.blob.erasure.codec import Coder
from sos.blob.location import Stripe


class Source:
    """One way to read fragment ``number`` up to ``stop``. Its stream stays open between rows."""

    def __init__(self, blocks: BlockFetcher, number: int, wanted: BlobRead, stop: int) -> None:
        self.number = number
        self.is_unreachable = False  # Whether its last read failed for a reason that may pass.
        self._blocks = blocks
        self._wanted = wanted
        self._stop = min(stop, wanted.size_bytes)
        self._stream: Blocks | None = None
        self._position = 0

    @property
    def is_open(self) -> bool:
        return self._stream is not None

    async def read(self, start: int, stop: int) -> memoryview | None:
        """Return the verified piece of a row, or None if it cannot be read."""
        if start >= self._stop:
            return memoryview(b"")
        if self._stream is None or self._position != start:
            await self.close()
            is_local = self._blocks.is_local(self._wanted.holders)
            is_short = stop >= self._stop and is_local and not self._wanted.is_resync
            if is_short and (cached := self._blocks.read_cached(self._wanted, start, self._stop)):
                return cached
            self._stream = self._blocks.fetch(self._wanted, start, self._stop, local=is_local)
        try:
            piece = await anext(self._stream)
            if stop >= self._stop:  # Only a stream that has ended can reuse its connection.
                await anext(self._stream, None)
        except (Unavailable, Corruption) as error:
            self._stream = None
            self.is_unreachable = isinstance(error, Unavailable)
            return None
        self._position = stop
        self.is_unreachable = False
        return piece

    async def close(self) -> None:
        stream = self._stream
        self._stream = None
        if stream is not None:
            await stream.aclose()


class RowReader:
    """Reads the pieces of the fragments ``targets``, one row after another."""

    def __init__(
        self,
        stripe: Stripe,
        targets: Sequence[int],
        sources: list[Source],
        on_decoded: Callable[[int], None],
        *,
        verifies: bool,
    ) -> None:
        """``sources`` has the best first. ``on_decoded`` receives a number of bytes.

        With ``verifies``, the targets are data fragments, and what is decoded of them is checked.
        """
        self._verifies = verifies
        # The running checksum of each target that has been decoded from its first row on.
        self._checksums: dict[int, int] = {}
        self._stripe = stripe
        self._targets = targets
        self._sources = sources
        self._on_decoded = on_decoded

    async def read(self, start: int, stop: int) -> list[memoryview]:
        """Return a piece of each target. Raises: Corruption, ReplicasUnreachable, CodecMissing."""
        pieces = await self._collect(start, stop)
        if missing := [number for number in self._targets if number not in pieces]:
            known = sorted(pieces)
            decoded = await Coder(known, missing).run(
                [pieces[number] for number in known], stop - start
            )
            for number, piece in zip(missing, decoded, strict=True):
                pieces[number] = piece[: max(self._stripe.fragments[number].size_bytes - start, 0)]
                self._on_decoded(len(pieces[number]))
            if self._verifies:
                await self._check_decoding(pieces, known, missing)
                if start == 0:
                    self._checksums = dict.fromkeys(missing, 0)
        for number in self._checksums:
            self._add_to_checksum(number, pieces[number], stop)
        return [pieces[number] for number in self._targets]

    async def _check_decoding(
        self, pieces: dict[int, memoryview], known: list[int], decoded: list[int]
    ) -> None:
        """Compute a parity piece from the decoded pieces, and compare it with the stored one.

        There is no other check for a decoded block, because its checksum was in the lost file.
        """
        parity = known[-1]
        data_count = self._stripe.data_count
        assert max(decoded) < data_count <= parity
        others = (decoded + known)[:data_count]
        coder = Coder(others, [parity])
        (recomputed,) = await coder.run([pieces[number] for number in others], len(pieces[parity]))
        if crc64nvme(recomputed) != crc64nvme(pieces[parity]):
            blob_id = self._stripe.fragments[decoded[0]].blob_id
            raise Corruption(f"fragment {blob_id.hex()}: the decoded bytes contradict the parity")

    def _add_to_checksum(self, number: int, piece: memoryview, stop: int) -> None:
        """Compare a whole fragment with the catalog before its last piece is returned."""
        blob_id, size_bytes, recorded, _ = self._stripe.fragments[number]
        crc = self._checksums[number] = crc64nvme(piece, self._checksums[number])
        if stop >= size_bytes and crc.to_bytes(8) != recorded:
            raise Corruption(f"fragment {blob_id.hex()}: the decoded bytes fail its checksum")

    async def aclose(self) -> None:
        for source in self._sources:
            await source.close()

    async def _collect(self, start: int, stop: int) -> dict[int, memoryview]:
        """Return the pieces of all targets, or else of K fragments. A failed source moves last."""
        pieces: dict[int, memoryview] = {}
        untried = self._sources.copy()
        missing = set(self._targets)
        while missing and len(pieces) < self._stripe.data_count:
            best: dict[int, Source] = {}
            for source in untried:
                if source.number not in pieces:
                    best.setdefault(source.number, source)
                if best.keys() >= missing or len(best) + len(pieces) == self._stripe.data_count:
                    break
            if not best:
                raise self._too_few(len(pieces), start)
            batch = list(best.values())
            for source, piece in zip(batch, await _read_all(batch, start, stop), strict=True):
                untried.remove(source)
                if piece is None:
                    self._sources.remove(source)
                    self._sources.append(source)
                else:
                    pieces[source.number] = piece
                    missing.discard(source.number)
        return pieces

    def _too_few(self, count: int, start: int) -> Exception:
        fragments = self._stripe.fragments
        message = (
            f"fragment {fragments[self._targets[0]].blob_id.hex()}: block {start // BLOCK_BYTES} "
            f"can be read from {count} of {len(fragments)} fragments, "
            f"but needs {self._stripe.data_count}"
        )
        may_return = any(source.is_unreachable for source in self._sources)
        return ReplicasUnreachable(message) if may_return else BlobLost(message)


async def _read_all(sources: Sequence[Source], start: int, stop: int) -> list[memoryview | None]:
    """Read a piece from each source. Open streams already receive in parallel, without tasks."""
    if sum(not source.is_open for source in sources) <= 1:
        return [await source.read(start, stop) for source in sources]
    reads = (source.read(start, stop) for source in sources)
    pieces = []
    # Every read must have ended before an error leads to the closing of its stream.
    for result in await asyncio.gather(*reads, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result
        pieces.append(result)
    return pieces
