"""Stores missing blobs from a backup, under the ids that the catalog has for them.

A blob is encoded on arrival if possible, whatever `erasure-after` is, because it is not new.
Otherwise each member reports its new replica as it does a late one. No object's row changes.

If the size or checksum differs from the catalog, the write ends before any member commits its file.

For an encoded blob, the gateway first waits for the blob's dropped rows to be cleared, because they
would unlink the new files. Garbage collection spares the new files, because the catalog references
them throughout. If the blob is deleted during its write, the gateway deletes the files, or leaves
them to the sweep during a hold.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from msgspec import Struct

from sos.base.errors import OutcomeUnknown, StorageFull, Unavailable
from sos.blob.fanout import WrittenBlob
from sos.blob.store.format import BlockChecksums
from sos.catalog.rules.replicas.new_files import due_scheme
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.catalog.schema.replicas.drop_tables import DROPPED
from sos.catalog.schema.replicas.erasure import DecodeBlob, EncodeBlob, ReplaceFragments, Swap
from sos.catalog.schema.results import Done
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient
from sos.service.ingest.messages import Outcome, Status
from sos.service.ingest.outcomes import UNCHANGED, ChangeRefused
from sos.service.objects.encoder import Encoder
from sos.service.replicas.missing_blobs import MissingBlobs
from sos.service.replicas.peers import MemberAddresses
from sos.service.replicas.placed_writer import PlacedWriter
from sos.shared.redundancy import write_quorum

_DELETED: Final = Outcome(status=Status.NOT_FOUND, reason="the blob has been deleted")
_POLL_S: Final = 0.1
_POLLS_PER_NOTICE: Final = 20
# This allows 30 s. A member whose replica of the blob was dropped may take 20 s to report a new
# one.
_POLLS_MAX: Final = 300


class _Drops(Struct, frozen=True):
    """The members that, as of ``checked_index``, may still unlink a file with the blob's id."""

    nodes: set[NodeId]
    checked_index: int


class _Stored(NamedTuple):
    """Where a blob was written, and the ids of the fragments that it had while it was missing."""

    holders: tuple[NodeId, ...]
    old_fragments: set[BlobId]


class ReplicaRestore:
    """Stores the blobs of one request, and then waits until the catalog lists their replicas."""

    def __init__(
        self,
        catalog: CatalogClient,
        *,
        members: MemberAddresses,
        missing: MissingBlobs,
        writer: PlacedWriter,
        encoder: Encoder | None,
        notify: Callable[[BlobId, NodeId], None],
        room_bytes: Mapping[NodeId, int],
    ) -> None:
        """``notify`` asks a member to report a replica. ``room_bytes`` may omit members."""
        self._catalog = catalog
        self._members = members
        self._missing = missing
        self._writer = writer
        self._encoder = encoder
        self._notify = notify
        self._room_bytes = room_bytes
        self._unlisted: dict[BlobId, _Stored] = {}

    async def store(self, blob: BlobId, chunks: AsyncIterator[bytes | memoryview]) -> Outcome:
        """Write a blob as fragments or to a write quorum, if it is still missing.

        ``chunks`` may stay partly unread. Raises: Unavailable.
        """
        record = self._catalog.peek(lambda view: view.blob_file(blob))
        if record is None or record.parent is not None:
            return _DELETED
        if (record := await self._missing.find(blob)) is None:
            return UNCHANGED
        drops = None if record.scheme is None else await self._wait_for_drops(blob)
        try:
            written = await self._write(record, _verified(record, chunks))
        except ChangeRefused as refusal:
            return refusal.outcome
        except StorageFull as error:
            return Outcome(status=Status.NO_SPACE, reason=str(error))
        if written.scheme is not None:
            await self._list_fragments(record, written)
        elif drops is not None:
            holders = tuple(sorted(set(written.holders) - drops.nodes))
            with suppress(OutcomeUnknown):  # ``wait_until_listed`` sees the outcome.
                await self._catalog.propose(
                    DecodeBlob(blob=blob, holders=holders, checked_index=drops.checked_index)
                )
        # Garbage collection may have handled a deletion before these files arrived. During a hold,
        # a backup may need them, and the sweep deletes them later.
        if await self._catalog.read(lambda view: _is_garbage(view, blob)):
            await self._writer.drop(blob)
            return _DELETED
        self._unlisted[blob] = _Stored(
            written.holders, {fragment.blob for fragment in record.fragments}
        )
        self._announce(blob)
        return Outcome(status=Status.DONE)

    async def _write(
        self, record: BlobRecord, chunks: AsyncIterator[bytes | memoryview]
    ) -> WrittenBlob:
        placement = self._members.placement(self._catalog.link.state.policy)
        # The id decides the targets, so a repetition would meet the same full member again.
        full = {node for node, room in self._room_bytes.items() if room < record.size_bytes}
        replicate = partial(self._writer.write, record.blob, placement=placement, without_room=full)
        scheme = self._catalog.peek(due_scheme)
        if self._encoder is None or scheme is None or record.is_exempt:
            return await replicate(chunks)
        return await self._encoder.write(record.blob, chunks, record.size_bytes, scheme, replicate)

    async def _list_fragments(self, record: BlobRecord, written: WrittenBlob) -> None:
        """Raises: Unavailable, after which the client sends the blob again."""
        assert self._encoder is not None
        with suppress(OutcomeUnknown):  # ``wait_until_listed`` sees the outcome.
            result = await self._catalog.propose(_listing(record, written))
            self._encoder.count_commit(is_listed=result == Done())
            if result == Done(existed=False):
                await self._writer.drop_fragments(written)
                raise Unavailable("the blob, the members or the policy changed meanwhile")

    async def wait_until_listed(self) -> None:
        """Wait until each blob has a quorum of holders, or new fragments. Raises: Unavailable."""
        for poll in range(1, _POLLS_MAX + 1):
            for blob in self._catalog.peek(self._settled):
                del self._unlisted[blob]
            if not self._unlisted:
                return
            if poll % _POLLS_PER_NOTICE == 0:  # A notice can get lost.
                for blob in self._unlisted:
                    self._announce(blob)
            await asyncio.sleep(_POLL_S)
        raise Unavailable(f"the members have not reported {len(self._unlisted)} restored blobs")

    async def _wait_for_drops(self, blob: BlobId) -> _Drops:
        """Give the members time to unlink the replicas that the blob had before it was encoded."""
        for _ in range(_POLLS_MAX):
            drops = self._catalog.peek(partial(_pending_drops, blob))
            if drops.nodes <= self._members.down_or_full():
                break
            await asyncio.sleep(_POLL_S)
        return drops

    def _announce(self, blob: BlobId) -> None:
        for node in self._unlisted[blob].holders:
            self._notify(blob, node)

    def _settled(self, view: View) -> list[BlobId]:
        """Return the stored blobs that are deleted, have a quorum of holders, or new fragments."""
        members = view.members()
        nodes = {member.node for member in members}
        quorum = write_quorum(members, placement_policy(view).replicas)
        return [
            blob
            for blob, stored in self._unlisted.items()
            if (record := view.blob_file(blob)) is None
            or len(nodes.intersection(record.holders)) >= quorum
            or any(fragment.blob not in stored.old_fragments for fragment in record.fragments)
        ]


def _listing(record: BlobRecord, written: WrittenBlob) -> EncodeBlob | ReplaceFragments:
    """Return the command that lists the new fragments in place of the blob's missing files."""
    assert written.scheme is not None
    if record.scheme != written.scheme:
        return EncodeBlob(blob=record.blob, scheme=written.scheme, fragments=written.fragments)
    pairs = zip(record.fragments, written.fragments, strict=True)
    swaps = tuple(Swap(old=old.blob, new=new) for old, new in pairs)
    return ReplaceFragments(blob=record.blob, swaps=swaps)


def _pending_drops(blob: BlobId, view: View) -> _Drops:
    nodes = {
        member.node
        for member in view.members()
        if view.get(DROPPED, (member.node, blob)) is not None
    }
    return _Drops(nodes, view.applied_index)


def _is_garbage(view: View, blob: BlobId) -> bool:
    return not view.has_blob_file(blob) and view.hold_index() is None


async def _verified(
    record: BlobRecord, chunks: AsyncIterator[bytes | memoryview]
) -> AsyncIterator[bytes | memoryview]:
    """Yield ``chunks``, and fail before any member commits if they are not the blob's bytes."""
    seen = BlockChecksums()
    async for chunk in chunks:
        seen.update(chunk)
        if seen.size_bytes > record.size_bytes:
            break
        yield chunk
    if (seen.size_bytes, seen.crc64.to_bytes(8, "big")) != (record.size_bytes, record.crc64):
        raise ChangeRefused(Status.BAD_DIGEST, "the bytes differ from the catalog's checksum")
