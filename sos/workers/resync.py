"""The leader's side of resync: finds the replicas that a member lacks and asks it to pull them.

``resync_pull`` is the member's side. A full comparison of the catalog's blob ids with the member's
inventory is authoritative. The catalog's list of missing ("owed") replicas is only a shortcut.
While R is a number, a comparison only corrects the lists of holders, and the cluster-wide repair
does the copying. See docs/internals/blob-lifecycle.md, "Resync".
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
from sos.workers.pull_protocol import Pulled, request_outcomes
from sos.workers.resync_pull import ROWS, Puller

if TYPE_CHECKING:
    from sos.base.clock import IdSource
    from sos.blob.rpc.client import PeerClient
    from sos.blob.rpc.handshake import PeerAddress
    from sos.blob.store.files import BlobFiles
    from sos.catalog.schema.model import BlobRecord
    from sos.catalog.schema.results import MissingReplica
    from sos.catalog.store.views import View
    from sos.service.catalog_client import CatalogClient
    from sos.service.peers import MemberAddresses

INVENTORY_PAGE_IDS: Final = 4096  # Ids per inventory page, which makes 64 KiB on the wire.
_HEARTBEAT_ROWS: Final = 4096
_COMPARISON_BYTES: Final = 8
# The pause after each page of rows leaves half of the gateway's time to clients.
_PAUSE_S: Final = 0.001
# Batches in flight. The second keeps the member busy while the first waits for its last blobs.
_BATCHES_MAX: Final = 2
# How many blobs without any holder are retried per pass. A full comparison retries all of them.
_RETRIES_MAX: Final = 32
_REMEMBERED_MAX: Final = 100_000  # How many such blobs are remembered per member.

Report = Callable[[dict[str, Any]], None]


@dataclass(slots=True)
class _Progress:
    """The progress that a running resync reports to the core.

    ``rows_seen`` of ``rows`` have been examined, and their blobs make up ``row_bytes_seen`` of
    ``row_bytes``. ``blobs_missing`` and ``bytes_missing`` count the missing replicas among them.
    ``owed`` is the number and size of the replicas known to be missing, and is a lower bound while
    rows remain.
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
        """Return the figures. Totals are extrapolated until all rows have been examined.

        ``owed`` is used if it is larger, because the blobs that a member missed while it was down
        are in the last rows.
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
        """Count one row. An occasional empty report shows that a long comparison is alive."""
        self.rows_seen += 1
        if self.rows_seen % _HEARTBEAT_ROWS == 0:
            self.report({})
        self.row_bytes_seen += size_bytes
        if is_missing:
            self.blobs_missing += 1
            self.bytes_missing += size_bytes

    def forget(self, size_bytes: int) -> None:
        """Remove a deleted blob from the totals.

        It must not count as done, or a member that stores nothing would appear to make progress.
        """
        self.blobs_missing -= 1
        self.bytes_missing -= size_bytes

    def count(self, sizes: dict[BlobId, int], outcomes: list[Pulled], more_bytes: int) -> None:
        """Count ``outcomes`` and remove them from ``sizes``, the blobs still awaiting a result.

        ``more_bytes`` is the change in the size of the downloads in progress.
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
    """Limits the retries, in one pass, of missing blobs that no member holds.

    Quarantined replicas may allow a rebuild, but thousands of futile attempts would delay all other
    blobs.
    """

    def __init__(self, tried_before: Set[BlobId]) -> None:
        self.tried: set[BlobId] = set()
        self.retried: list[BlobId] = []  # Blobs that this pass retries.
        self._tried_before = tried_before

    def is_due(self, blob: BlobId) -> bool:
        """Return whether to request ``blob`` in this pass. Call this once per blob."""
        if len(self.tried) < _REMEMBERED_MAX:
            self.tried.add(blob)
        if blob not in self._tried_before:
            return True
        if len(self.retried) >= _RETRIES_MAX:
            return False
        self.retried.append(blob)
        return True


class Resync:
    """Runs the leader's resync jobs. Each job brings one member and the catalog into agreement."""

    def __init__(
        self,
        *,
        access: CatalogClient,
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
        self._request = partial(request_outcomes, peers=peers, puller=puller, self_id=self_id)
        self._self_id = self_id
        self._ids = ids
        # The blobs without a holder that each member's last complete pass has seen.
        self._unheld: dict[NodeId, Set[BlobId]] = {}

    async def run(self, node: NodeId, *, full: bool, report: Report) -> dict[str, Any]:
        """Resync ``node``, by a full comparison or from its list of missing replicas.

        On return, the local catalog shows what is still missing. The result's ``failed`` counts the
        blobs that no holder could supply.

        Raises: Unavailable if the read barrier fails, or if the member did not return a result for
        every blob. The state of the remaining blobs is then unknown.
        """
        found = self._members.of(frozenset((node,)))
        if not found:
            raise Unavailable(f"{node} is not a member")
        # Use a read barrier. A stale view would overlook blobs that the member is listed for but
        # has lost.
        copies, counters, last, needs_all = await self._access.read(
            lambda view: (
                view.member_replicas(node),
                view.counters(),
                view.last_blob(),
                view.lists_missing_replicas(),
            )
        )
        owed = (0, 0) if copies is None else (copies.blobs_owed, copies.bytes_owed)
        rows, row_bytes = (counters.blob_count, counters.blob_bytes) if full else owed
        progress = _Progress(report, rows=rows, row_bytes=row_bytes, owed=owed if full else (0, 0))
        unheld = _Unheld(self._unheld.get(node, frozenset()))
        missing = (
            self._compare(found[0], last, progress, needs_all=needs_all)
            if full
            else self._owed(node, progress, unheld)
        )
        try:
            async with asyncio.TaskGroup() as group, aclosing(_batches(missing)) as batches:
                slots = asyncio.Semaphore(_BATCHES_MAX)
                async for batch in batches:
                    await slots.acquire()
                    request = group.create_task(
                        self._request_pull(found[0], batch, progress, download=needs_all)
                    )
                    request.add_done_callback(lambda _: slots.release())
        except ExceptionGroup as group_error:
            raise first_error(group_error) from group_error
        # The member's reports are acknowledged before they are visible here, and the core acts on
        # the visible state.
        await self._access.read(lambda _: None)
        if not full:
            self._remember(node, unheld)
        return progress.values()

    def _remember(self, node: NodeId, unheld: _Unheld) -> None:
        """Remember the blobs without a holder.

        If a retry has succeeded, the obstacle is gone, and all other blobs are retried too.
        """
        holders = self._access.peek(lambda view: [view.holders(blob) for blob in unheld.retried])
        known = self._members.of(frozenset(self._unheld))
        self._unheld = {one.node: self._unheld[one.node] for one in known}
        self._unheld[node] = set() if any(map(self._members.has_any, holders)) else unheld.tried

    async def _request_pull(
        self, member: PeerAddress, sizes: dict[BlobId, int], progress: _Progress, *, download: bool
    ) -> None:
        begun_bytes = 0
        async with aclosing(self._request(member, list(sizes), download=download)) as pages:
            async for page in pages:
                for blob in self._access.peek(partial(_forgotten, page.pulled)):
                    if blob in sizes:
                        progress.forget(sizes.pop(blob))
                # Without a download, a reported loss settles the blob as well as a gain does.
                settled = [Pulled(blob, is_here or not download) for blob, is_here in page.pulled]
                progress.count(sizes, settled, page.begun_bytes - begun_bytes)
                begun_bytes = page.begun_bytes
        if sizes:
            raise Unavailable(f"{member.node} returned no result for {len(sizes)} blobs")

    # --- finding missing replicas -----------------------------------------------------------------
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
            await asyncio.sleep(_PAUSE_S)

    def _owed_page(
        self, node: NodeId, after: bytes, view: View
    ) -> list[tuple[MissingReplica, bool]]:
        """Return a page of missing replicas, each with whether any member holds the blob."""
        page = view.owed(node, after, ROWS)
        return [(owed, self._members.has_any(view.holders(owed.blob))) for owed in page]

    async def _compare(
        self, member: PeerAddress, last: bytes, progress: _Progress, *, needs_all: bool
    ) -> AsyncGenerator[tuple[BlobId, int], None]:
        """Yield the blobs up to ``last`` that the member lacks, or has without being listed.

        Newer blobs may be absent from the inventory. The list of missing replicas covers them.
        Unless the member ``needs_all``, it lacks only the blobs for which it is listed.
        """
        present = self._inventory(member)
        current = await anext(present, None)
        after = b""
        while True:
            if self._access.peek(lambda view: view.lists_missing_replicas()) != needs_all:
                raise Unavailable("the number of replicas changed during the comparison")
            page = self._access.peek(_blob_page(after, last))
            for record in page:
                while current is not None and current < record.blob:
                    # Garbage collection handles unreferenced files.
                    current = await anext(present, None)
                is_present, is_listed = current == record.blob, member.node in record.holders
                is_missing = is_present != is_listed or (needs_all and not is_present)
                progress.saw(record.size_bytes, is_missing=is_missing)
                if is_missing:
                    yield record.blob, record.size_bytes
            if len(page) < ROWS:
                progress.owed = (0, 0)
                return
            after = page[-1].blob
            await asyncio.sleep(_PAUSE_S)

    async def _inventory(self, member: PeerAddress) -> AsyncIterator[BlobId]:
        after: BlobId | None = None
        comparison = self._ids.random_bytes(_COMPARISON_BYTES).hex()
        while True:
            if member.node == self._self_id:
                page = await self._files.inventory(after, INVENTORY_PAGE_IDS)
            else:
                page = await self._peers.inventory(
                    member, after, INVENTORY_PAGE_IDS, comparison=comparison
                )
            for blob in page:
                if after is not None and blob <= after:  # The merge might otherwise never end.
                    raise Unavailable(f"the inventory of {member.node} is not in ascending order")
                after = blob
                yield blob
            if len(page) < INVENTORY_PAGE_IDS:
                return


async def _batches(
    missing: AsyncGenerator[tuple[BlobId, int], None],
) -> AsyncGenerator[dict[BlobId, int], None]:
    """Group blobs, with their sizes, into the batches that one request carries."""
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


def _blob_page(after: bytes, last: bytes) -> Callable[[View], list[BlobRecord]]:
    return lambda view: [record for record in view.blobs(after, ROWS) if record.blob <= last]
