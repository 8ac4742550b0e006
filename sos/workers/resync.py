"""A returning member gets every blob it misses: the leader's gateway compares and asks, the member pulls (``puller``).

The full comparison of the catalog's blob ids with the member's inventory is the truth; the list of owed replicas in the
catalog only saves time.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Set
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from sos.base.errors import Unavailable, first_error
from sos.base.limits import RESYNC_BATCH_BLOBS, RESYNC_BATCH_BYTES
from sos.catalog.schema.model import BlobId, NodeId
from sos.workers.resync_pull import ROUTE, ROWS, Outcomes, Pulled, Puller, parse_outcomes

if TYPE_CHECKING:
    from sos.base.clock import IdSource
    from sos.blob.rpc.client import PeerClient
    from sos.blob.rpc.handshake import PeerAddress
    from sos.blob.store.files import BlobFiles
    from sos.catalog.schema.model import BlobRecord
    from sos.catalog.schema.results import OwedBlob
    from sos.catalog.store.views import View
    from sos.service.catalog_client import CatalogAccess
    from sos.service.peers import MemberAddresses

_PAGE: Final = 4096  # ids a page: 64 KiB on the wire
_SIGN_OF_LIFE_ROWS: Final = 4096
_COMPARISON_BYTES: Final = 8
# After each page of rows: half of the time of the leader's gateway is its clients'.
_REST_S: Final = 0.001
# Asked for at a time: the next one is there when the last blobs of one are slow.
_BATCHES_MAX: Final = 2
# Of owed blobs that no member holds and that were tried before, so many are tried again; all by the full comparison.
_AGAIN_MAX: Final = 32
_REMEMBERED_MAX: Final = 100_000  # of them, for each member

Report = Callable[[dict[str, Any]], None]


@dataclass(slots=True)
class _Progress:
    """What the core is told while a resync runs.

    ``blobs_missing`` and ``bytes_missing``: of the first ``rows_seen`` of ``rows`` that are looked through, whose
    blobs have ``row_bytes_seen`` of ``row_bytes``. ``owed``: blobs and bytes that are known to be missing, while rows are left.
    """

    report: Report
    rows: int
    row_bytes: int
    owed: tuple[int, int]
    rows_seen: int = 0
    row_bytes_seen: int = 0
    blobs_missing: int = 0
    bytes_missing: int = 0
    blobs_done: int = 0
    bytes_done: int = 0
    failed: int = 0

    def values(self) -> dict[str, Any]:
        """The totals are estimates until all rows were seen: the rest lacks as much as the part before it.

        Or all that is owed, if that is more: what a member missed while it was away lies in the last rows.
        """
        rest = max(1.0, self.rows / max(1, self.rows_seen))
        rest_bytes = max(1.0, self.row_bytes / max(1, self.row_bytes_seen))
        return {
            "blobs_done": self.blobs_done,
            "blobs_total": max(round(self.blobs_missing * rest), self.owed[0]),
            "bytes_done": self.bytes_done,
            "bytes_total": max(round(self.bytes_missing * rest_bytes), self.owed[1]),
            "failed": self.failed,
        }

    def saw(self, size_bytes: int, *, is_missing: bool) -> None:
        """One more row. Millions of which none is missing take minutes: an empty report says that the job lives."""
        self.rows_seen += 1
        if self.rows_seen % _SIGN_OF_LIFE_ROWS == 0:
            self.report({})
        self.row_bytes_seen += size_bytes
        if is_missing:
            self.blobs_missing += 1
            self.bytes_missing += size_bytes

    def forget(self, size_bytes: int) -> None:
        """A missing blob was deleted meanwhile. That is no progress: a member that stores nothing would seem to get on."""
        self.blobs_missing -= 1
        self.bytes_missing -= size_bytes

    def count(self, sizes: dict[BlobId, int], outcomes: list[Pulled], more_bytes: int) -> None:
        """Take outcomes off ``sizes``, which holds what was asked for and not answered yet.

        ``more_bytes``: by how much the begun blobs have grown; they count until their outcome does.
        """
        self.bytes_done += more_bytes
        for pulled in outcomes:
            size_bytes = sizes.pop(pulled.blob, None)
            if size_bytes is None:
                continue
            if pulled.is_here:
                self.blobs_done += 1
                self.bytes_done += size_bytes
            else:
                self.failed += 1
        if outcomes or more_bytes:
            self.report(self.values())


class _Unheld:
    """Owed blobs that no member holds, in one pass: bad copies may make a good one, but thousands in vain would keep all else waiting."""

    def __init__(self, tried_before: Set[BlobId]) -> None:
        self.tried: set[BlobId] = set()
        self.again: list[BlobId] = []  # of those that were tried before
        self._tried_before = tried_before

    def is_due(self, blob: BlobId) -> bool:
        """Asked once for each."""
        if len(self.tried) < _REMEMBERED_MAX:
            self.tried.add(blob)
        if blob not in self._tried_before:
            return True
        if len(self.again) >= _AGAIN_MAX:
            return False
        self.again.append(blob)
        return True


class Resync:
    """Jobs of the leader's core: bring one member up to what the catalog names."""

    def __init__(
        self,
        *,
        access: CatalogAccess,
        members: MemberAddresses,
        files: BlobFiles,
        peers: PeerClient,
        puller: Puller,
        self_id: NodeId,
        ids: IdSource,
    ) -> None:
        self._access = access
        self._members = members
        self._files = files
        self._peers = peers
        self._puller = puller
        self._self_id = self_id
        self._ids = ids
        # Of each member's last whole pass through its owed list.
        self._unheld: dict[NodeId, Set[BlobId]] = {}

    async def run(self, node: NodeId, *, full: bool, report: Report) -> dict[str, Any]:
        """Compare in full, or go through the owed list. When it returns, this node's catalog shows what is missing.

        ``failed`` among the values: how many blobs no holder could give. Raises: Unavailable: the member did not
        answer for every blob, and nothing is known of the rest; or no barrier was possible.
        """
        found = self._members.of(frozenset((node,)))
        if not found:
            raise Unavailable(f"{node} is no member")
        # After a barrier: a leader that is behind would miss blobs that the member is listed for, and lost.
        copies, counters, last = await self._access.read(
            lambda view: (view.member_copies(node), view.counters(), view.last_blob())
        )
        owed = (0, 0) if copies is None else (copies.blobs_owed, copies.bytes_owed)
        rows, row_bytes = (counters.blob_count, counters.blob_bytes) if full else owed
        progress = _Progress(report, rows=rows, row_bytes=row_bytes, owed=owed if full else (0, 0))
        unheld = _Unheld(self._unheld.get(node, frozenset()))
        missing = (
            self._compare(found[0], last, progress) if full else self._owed(node, progress, unheld)
        )
        try:
            async with asyncio.TaskGroup() as group, aclosing(_batches(missing)) as batches:
                slots = asyncio.Semaphore(_BATCHES_MAX)
                async for batch in batches:
                    await slots.acquire()
                    asking = group.create_task(self._ask(found[0], batch, progress))
                    asking.add_done_callback(lambda _: slots.release())
        except ExceptionGroup as group_error:
            raise first_error(group_error) from group_error
        # What the member reported is answered before it is visible, and the core acts on what it sees.
        await self._access.read(lambda _: None)
        if not full:
            self._remember(node, unheld)
        return progress.values()

    def _remember(self, node: NodeId, unheld: _Unheld) -> None:
        """Where one was made at a later attempt, what hindered it has passed: all the others are due again."""
        holders = self._access.peek(lambda view: [view.holders(blob) for blob in unheld.again])
        known = self._members.of(frozenset(self._unheld))
        self._unheld = {one.node: self._unheld[one.node] for one in known}
        self._unheld[node] = set() if any(map(self._members.has_any, holders)) else unheld.tried

    async def _ask(
        self, member: PeerAddress, sizes: dict[BlobId, int], progress: _Progress
    ) -> None:
        begun_bytes = 0
        async with aclosing(self._pulled(member, list(sizes))) as pages:
            async for page in pages:
                for blob in self._access.peek(partial(_forgotten, page.pulled)):
                    if blob in sizes:
                        progress.forget(sizes.pop(blob))
                progress.count(sizes, page.pulled, page.begun_bytes - begun_bytes)
                begun_bytes = page.begun_bytes
        if sizes:
            raise Unavailable(f"{member.node} did not say what became of {len(sizes)} blobs")

    async def _pulled(
        self, member: PeerAddress, blobs: list[BlobId]
    ) -> AsyncGenerator[Outcomes, None]:
        if member.node == self._self_id:
            async with aclosing(self._puller.pull(blobs)) as pages:
                async for outcomes in pages:
                    yield outcomes
            return
        async with (
            self._peers.call(member, "POST", ROUTE, body=b"".join(blobs)) as answer,
            aclosing(answer.body()) as body,
        ):
            async for piece, _ in body:
                yield parse_outcomes(piece)

    # --- what is missing --------------------------------------------------------------------------
    async def _owed(
        self, node: NodeId, progress: _Progress, unheld: _Unheld
    ) -> AsyncGenerator[tuple[BlobId, int], None]:
        after = b""
        while True:
            page = self._access.peek(partial(self._owed_page, node, after))
            for owed, is_held in page:
                progress.saw(owed.size_bytes, is_missing=True)
                if is_held or unheld.is_due(owed.blob):
                    yield owed.blob, owed.size_bytes
                else:
                    progress.failed += 1
            if len(page) < ROWS:
                return
            after = owed.blob
            await asyncio.sleep(_REST_S)

    def _owed_page(self, node: NodeId, after: bytes, view: View) -> list[tuple[OwedBlob, bool]]:
        """Each with whether some member is listed with a good copy."""
        page = view.owed(node, after, ROWS)
        return [(owed, self._members.has_any(view.holders(owed.blob))) for owed in page]

    async def _compare(
        self, member: PeerAddress, last: bytes, progress: _Progress
    ) -> AsyncGenerator[tuple[BlobId, int], None]:
        """Blobs up to ``last`` that the catalog names and the member lacks, or has without being listed as a holder.

        Newer ones are in no inventory of this moment; which of them it misses, its owed list says.
        """
        present = self._inventory(member)
        current = await anext(present, None)
        after = b""
        while True:
            page = self._access.peek(_named_page(after, last))
            for record in page:
                while current is not None and current < record.blob:
                    current = await anext(present, None)  # not named: the sweep's business
                is_missing = current != record.blob or member.node not in record.holders
                progress.saw(record.size_bytes, is_missing=is_missing)
                if is_missing:
                    yield record.blob, record.size_bytes
            if len(page) < ROWS:
                progress.owed = (0, 0)
                return
            after = page[-1].blob
            await asyncio.sleep(_REST_S)

    async def _inventory(self, member: PeerAddress) -> AsyncIterator[BlobId]:
        after: BlobId | None = None
        comparison = self._ids.random_bytes(_COMPARISON_BYTES).hex()
        while True:
            if member.node == self._self_id:
                page = await self._files.inventory(after, _PAGE)
            else:
                page = await self._peers.inventory(member, after, _PAGE, comparison=comparison)
            for blob in page:
                if after is not None and blob <= after:  # a merge with it could go on for ever
                    raise Unavailable(f"the inventory of {member.node} does not ascend")
                after = blob
                yield blob
            if len(page) < _PAGE:
                return


async def _batches(
    missing: AsyncGenerator[tuple[BlobId, int], None],
) -> AsyncGenerator[dict[BlobId, int], None]:
    """Blobs with their sizes, as many as are asked for in one message."""
    batch: dict[BlobId, int] = {}
    batch_bytes = 0
    async with aclosing(missing):
        async for blob, size_bytes in missing:
            batch[blob] = size_bytes
            batch_bytes += size_bytes
            if len(batch) >= RESYNC_BATCH_BLOBS or batch_bytes >= RESYNC_BATCH_BYTES:
                yield batch
                batch, batch_bytes = {}, 0
    if batch:
        yield batch


def _forgotten(outcomes: list[Pulled], view: View) -> list[BlobId]:
    return [one.blob for one in outcomes if not view.has_blob_file(one.blob)]


def _named_page(after: bytes, last: bytes) -> Callable[[View], list[BlobRecord]]:
    return lambda view: [record for record in view.blobs(after, ROWS) if record.blob <= last]
