"""Changes the stored form of a blob: writes new files, then commits one command that lists them.

Small fragments are replaced in batches. Their files are synced together, and their commands are
then proposed together, so that they share a log entry.

Apply checks each command against the current catalog, so a stale or competing attempt is harmless.

An attempt deletes its new fragments only if its command certainly did not commit. After a crash or
an unknown outcome, garbage collection decides. New whole replicas are never deleted here, because
they have the blob's own id. Their members are asked to report them, and apply drops those that an
encoded blob does not need.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from typing import Final, NamedTuple, assert_never

from sos.base.checksum import crc64nvme
from sos.base.concurrency import task_group
from sos.base.errors import BlobLost, Corruption, DiskFull, OutcomeUnknown, Unavailable
from sos.base.failpoints import hit
from sos.base.free_space import Claim, Purpose
from sos.base.reporting.metrics import Metrics
from sos.base.reporting.telemetry import log
from sos.blob.block_fetch import BlobRead, Blocks
from sos.blob.ids import BlobIds
from sos.blob.reader import BlobReader
from sos.blob.store.batch import SmallBlob
from sos.catalog.rules.replicas.drops import fenced
from sos.catalog.schema.model import BlobId, BlobRecord, Fragment, NodeId
from sos.catalog.schema.replicas.erasure import DecodeBlob, EncodeBlob, ReplaceFragments, Swap
from sos.catalog.schema.results import Done
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient
from sos.service.erasure.encoding import Rows, check_slices, encode, whole_blocks
from sos.service.erasure.file_writer import FileWriter, NewFile, Progress
from sos.service.replicas.peers import MemberAddresses
from sos.service.replicas.plan import Change, Encode, Replace, Replicate, freed_by
from sos.workers.erasure.batches import Recoding

# Batches in flight. One is computed while others wait for syncs or for the log.
_PARALLEL: Final = 3
# A cancelled attempt gets this long to commit its files, and as long again to delete them.
_GRACE_S: Final = 2.0


class _Prepared(NamedTuple):
    """The verified new fragments of a blob, in memory, and the command that lists them."""

    files: dict[NewFile, SmallBlob]
    command: ReplaceFragments


class Recoder:
    """Encodes blobs, replaces their fragments, and turns them back into replicas."""

    def __init__(
        self,
        *,
        access: CatalogClient,
        members: MemberAddresses,
        reader: BlobReader,
        writer: FileWriter,
        ids: BlobIds,
        notify: Callable[[BlobId, NodeId], None],
        metrics: Metrics,
    ) -> None:
        """``notify`` asks a member to report a replica."""
        self._access = access
        self._members = members
        self._reader = reader
        self._writer = writer
        self._ids = ids
        self._notify = notify
        self._slots = asyncio.Semaphore(_PARALLEL)
        self._converted = metrics.counter(
            "sos_erasure_converted_bytes", "Bytes of the blobs that this node encoded or converted"
        )
        self._replaced = metrics.counter(
            "sos_erasure_replaced_fragments", "Fragments that this node rebuilt or moved"
        )

    async def run(self, batch: Sequence[Recoding]) -> list[bool]:
        """Carry out one batch of ``in_batches``, and return whether each change is done.

        A change that is no longer needed counts as done.

        A cancellation takes effect at the next block. After the last block, the attempt gets
        ``_GRACE_S`` to finish, because an interrupted sync or proposal leaves files that only
        garbage collection may delete.

        Raises: Unavailable, OutcomeUnknown.
        """
        is_cancelled = False

        def after_block(progress: Progress, size_bytes: int) -> None:
            if is_cancelled:
                raise asyncio.CancelledError
            progress(size_bytes)

        batch = [
            Recoding(record, change, partial(after_block, progress))
            for record, change, progress in batch
        ]
        async with self._slots:
            attempt = asyncio.create_task(self._attempt_all(batch))
            try:
                await asyncio.wait([attempt])
            except asyncio.CancelledError:
                is_cancelled = True
                with suppress(TimeoutError, Unavailable, OutcomeUnknown):
                    await asyncio.wait_for(attempt, _GRACE_S)
                raise
            return attempt.result()

    async def _attempt_all(self, batch: Sequence[Recoding]) -> list[bool]:
        """Try the batch as a whole, and then each remaining blob by itself.

        A single blob needs less space than the batch, and its attempt logs why it fails.
        """
        done = await self._replace_together(batch) if len(batch) > 1 else ()
        return [
            recoding.record.blob in done or await self._attempt(*recoding) for recoding in batch
        ]

    async def _replace_together(self, batch: Sequence[Recoding]) -> set[BlobId]:
        """Return the blobs whose fragments were replaced."""
        prepared = []
        for record, change, progress in batch:
            assert isinstance(change, Replace)
            if not self._access.peek(partial(_is_outdated, record)):
                with suppress(Unavailable, Corruption):
                    prepared.append(await self._prepare(record, change, progress))
        files = {file: blob for new, _ in prepared for file, blob in new.items()}
        try:
            async with self._discarding_if_cancelled([*files]):
                await self._writer.write_whole(files)
        except Unavailable, Corruption, DiskFull:
            await self._writer.discard([*files])
            return set()
        async with task_group() as tasks:
            commits = {
                command.blob: tasks.create_task(self._commit_or_discard([*new], command))
                for new, command in prepared
            }
        return {blob for blob, commit in commits.items() if commit.result()}

    async def _prepare(self, record: BlobRecord, change: Replace, progress: Progress) -> _Prepared:
        """Copy or decode the new fragments into memory. Raises: Unavailable, Corruption."""
        contents = {}
        for number in change.copied:
            (contents[number],) = await self._writer.collect(self._copy(record, number), progress)
        if rest := [number for number in change.numbers if number not in contents]:
            decoded = await self._writer.collect(self._decode(record, rest), progress)
            contents.update(zip(rest, decoded, strict=True))
        index = self._access.peek(lambda view: view.applied_index)
        files = {}
        swaps = []
        for number, node in zip(change.numbers, change.targets, strict=True):
            old = record.fragments[number]
            crc = crc64nvme(contents[number])
            if (len(contents[number]), crc.to_bytes(8)) != (old.size_bytes, old.crc64):
                raise Corruption("the restored bytes do not match the checksum in the catalog")
            blob = self._ids.of_fragment(index)
            file = NewFile(blob, node, Claim(Purpose.REPAIR, old.size_bytes), old.crc64)
            files[file] = SmallBlob(blob_id=blob, data=contents[number], crc=crc)
            swaps.append(Swap(old=old.blob, new=Fragment(blob, old.size_bytes, old.crc64, node)))
        return _Prepared(files, ReplaceFragments(blob=record.blob, swaps=tuple(swaps)))

    async def _commit_or_discard(self, durable: list[NewFile], command: ReplaceFragments) -> bool:
        """Commit ``command``, or delete its files if it is refused. Raises: OutcomeUnknown."""
        try:
            await self._commit(command)
        except Unavailable:
            await self._writer.discard(durable)
            return False
        hit("erasure.after_commit")
        self._replaced.add(len(durable))
        return True

    async def _attempt(self, record: BlobRecord, change: Change, progress: Progress) -> bool:
        """Make one change. Return False if it failed and is still needed."""
        if self._access.peek(partial(_is_outdated, record)):
            return True
        try:
            match change:
                case Encode():
                    await self._encode(record, change, progress)
                case Replace():
                    await self._replace(record, change, progress)
                case Replicate():
                    await self._replicate(record, change, progress)
                case _:
                    assert_never(change)
        except (Unavailable, Corruption, DiskFull) as error:
            if not await self._access.read(partial(_is_outdated, record)):
                log.warning("erasure.blob.failed", blob=record.blob.hex(), why=str(error))
                return False
        return True

    async def _encode(self, record: BlobRecord, change: Encode, progress: Progress) -> None:
        size_bytes = record.size_bytes // change.scheme.data
        freeing = freed_by(record, change.scheme)
        claims = {
            node: Claim(Purpose.EXCHANGE if node in freeing else Purpose.REPAIR, size_bytes)
            for node in change.targets
        }
        async with self._new_fragments(claims) as new:
            rows = encode(partial(self._read, record), record.size_bytes, change.scheme)
            written = tuple(await self._write(new, rows, progress, attempted=new))
            check_slices(written[: change.scheme.data], record.crc64)
            await self._commit(
                EncodeBlob(blob=record.blob, scheme=change.scheme, fragments=written)
            )
        hit("erasure.after_commit")
        self._converted.add(record.size_bytes)

    async def _replace(self, record: BlobRecord, change: Replace, progress: Progress) -> None:
        """Copy the fragments that can be read, and decode all others in one pass."""
        old = record.fragments
        written: dict[int, Fragment] = {}
        claim = Claim(Purpose.REPAIR, old[0].size_bytes)
        async with self._new_fragments(dict.fromkeys(change.targets, claim)) as files:
            new = {
                number: file._replace(crc64=old[number].crc64)
                for number, file in zip(change.numbers, files, strict=True)
            }
            write = partial(self._write, attempted=files)
            for number in change.copied:
                rows = self._copy(record, number)
                try:
                    (written[number],) = await write([new[number]], rows, progress)
                except (Unavailable, Corruption) as error:
                    log.info("erasure.copy.failed", blob=old[number].blob.hex(), why=str(error))
            if rest := [number for number in new if number not in written]:
                rows = self._decode(record, rest)
                rebuilt = await write([new[number] for number in rest], rows, progress)
                written.update(zip(rest, rebuilt, strict=True))
            swaps = tuple(Swap(old=old[number].blob, new=written[number]) for number in new)
            await self._commit(ReplaceFragments(blob=record.blob, swaps=swaps))
        hit("erasure.after_commit")
        self._replaced.add(len(swaps))

    async def _replicate(self, record: BlobRecord, change: Replicate, progress: Progress) -> None:
        """Turn an encoded blob back into whole replicas.

        A failed attempt must not delete the replicas. They have the blob's own id, so a competing
        attempt may have listed the same files. Their members report them instead, and apply lists
        or drops each one.
        """
        blob = record.blob
        nodes = change.targets
        index, is_fenced = await self._access.read(
            lambda view: (view.applied_index, any(fenced(view, node, [blob]) for node in nodes))
        )
        if is_fenced:
            raise Unavailable("a member has not yet unlinked its replica from before the encoding")
        holders = tuple(sorted(nodes))
        try:
            await self._write_replicas(record, nodes, progress)
            await self._commit(DecodeBlob(blob=blob, holders=holders, checked_index=index))
        except BlobLost:  # No file was written.
            raise
        except BaseException:  # This includes a cancellation, as after a change of the policy.
            for node in nodes:
                self._notify(blob, node)
            raise
        hit("erasure.after_commit")
        self._converted.add(record.size_bytes)

    async def _write_replicas(
        self, record: BlobRecord, nodes: Sequence[NodeId], progress: Progress
    ) -> None:
        claim = Claim(Purpose.MOVE, record.size_bytes)
        new = [NewFile(record.blob, node, claim, record.crc64) for node in nodes]
        try:
            await self._writer.write(
                new, self._repeated_blocks(self._source(record), len(new)), progress
            )
        # Too few fragments are left, but some member may still have a replica from before the
        # encoding.
        except BlobLost:
            unlisted = BlobRead(record.blob, record.size_bytes, record.crc64, (), is_resync=True)
            unlisted.may_move = False
            await self._writer.write(new, self._repeated_blocks(unlisted, len(new)), progress)

    @asynccontextmanager
    async def _new_fragments(self, claims: Mapping[NodeId, Claim]) -> AsyncIterator[list[NewFile]]:
        """Yield files with fresh ids, and delete them after an error that rules out a commit."""
        index = self._access.peek(lambda view: view.applied_index)
        new = [NewFile(self._ids.of_fragment(index), node, claims[node]) for node in claims]
        try:
            yield new
        except Unavailable, Corruption, DiskFull:
            await self._writer.discard(new)
            raise

    async def _write(
        self, new: list[NewFile], rows: Rows, progress: Progress, *, attempted: list[NewFile]
    ) -> list[Fragment]:
        """Write some of the ``attempted`` fragments. A cancellation deletes all of them."""
        async with self._discarding_if_cancelled(attempted):
            return await self._writer.write(new, rows, progress)

    @asynccontextmanager
    async def _discarding_if_cancelled(self, attempted: list[NewFile]) -> AsyncIterator[None]:
        try:
            yield
        except asyncio.CancelledError:  # Nothing has been proposed yet.
            with suppress(TimeoutError):
                async with asyncio.timeout(_GRACE_S):
                    await asyncio.gather(*(self._writer.discard([file]) for file in attempted))
            raise

    async def _commit(self, command: EncodeBlob | ReplaceFragments | DecodeBlob) -> None:
        """Propose ``command``. Raises: Unavailable if it was not applied, OutcomeUnknown."""
        hit("erasure.before_commit")
        # This bypasses ``access.propose``. Its failpoint can raise Unavailable after the commit,
        # and the caller would then delete files that the catalog lists.
        result = await self._access.link.propose(command)
        if not isinstance(result, Done):
            raise OutcomeUnknown(f"the catalog answered {result}")
        if not result.existed:
            raise Unavailable("the blob, the members or the policy changed meanwhile")

    def _copy(self, record: BlobRecord, number: int) -> Rows:
        return self._repeated_blocks(self._source(record.fragments[number].record(record.blob)), 1)

    def _decode(self, record: BlobRecord, numbers: Sequence[int]) -> Rows:
        stripe = self._source(record).stripe
        assert stripe is not None
        return self._reader.fragments.decode(stripe, numbers, is_resync=True)

    async def _repeated_blocks(self, source: BlobRead, count: int) -> Rows:
        blocks = whole_blocks(self._reader.read(source, 0, source.size_bytes), source.size_bytes)
        async with aclosing(blocks):
            async for block in blocks:
                yield [block] * count

    def _read(self, record: BlobRecord, start: int, stop: int) -> Blocks:
        return self._reader.read(self._source(record), start, stop)

    def _source(self, record: BlobRecord) -> BlobRead:
        found = self._members.locate(record)
        return BlobRead(
            record.blob,
            record.size_bytes,
            record.crc64,
            found.holders,
            stripe=found.stripe,
            is_resync=True,
        )


def _is_outdated(record: BlobRecord, view: View) -> bool:
    """Return whether the blob was deleted or got other fragments since ``record`` was read."""
    current = view.blob_file(record.blob)
    return current is None or _fragment_ids(current) != _fragment_ids(record)


def _fragment_ids(record: BlobRecord) -> list[BlobId]:
    return [fragment.blob for fragment in record.fragments]
