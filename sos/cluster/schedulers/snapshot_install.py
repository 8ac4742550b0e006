"""Installs a catalog snapshot on a lagging node, after gateway 0 has fetched the file.

The snapshot comes from a peer's gateway. The two log entries at its boundary come from that peer's
core, because only the core has the journal. They are stored with the snapshot, so that an
interrupted install can be completed at the next start.
"""

import asyncio
import os
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Final, Literal

from msgspec import Struct

from sos.base.errors import Corruption, Shortage
from sos.base.names.node_id import name_of
from sos.base.packing import PackingError, pack, unpack
from sos.base.reporting.snapshot_progress import OWN_DISK_WORDS, SnapshotProgress
from sos.base.reporting.telemetry import log
from sos.catalog.schema.model import NodeId
from sos.catalog.store.catalog_store import (
    CatalogStore,
    check_snapshot,
    snapshot_members,
)
from sos.cluster.peers.messages import HoldLog, PointQuestion
from sos.cluster.schedulers.jobs import Jobs, JobSlot
from sos.cluster.schedulers.log_holds import RENEW_S
from sos.cluster.schedulers.transfer_rate import RecentRate
from sos.host.filesystem.anchor import anchored
from sos.link.jobs import JobFailed
from sos.raft.member_list import MemberList
from sos.raft.node import RaftNode
from sos.raft.snapshot import InstallDecision, SnapshotPoint
from sos.workers.resync.snapshot_transfer import Downloaded, FetchSnapshot

_RETRY_S: Final = 1.0
_POINT_S_MAX: Final = 10.0
# How long a failure is reported. With another leader, the node may need no snapshot.
_FAILURE_SHOWN_S: Final = 10.0


def encode_point(point: SnapshotPoint) -> bytes:
    """Encode a snapshot boundary, to store beside the snapshot or to send to another core."""
    return pack([point.index, point.term, [list(entry) for entry in point.entries]])


def installed_at(boundary: Callable[[], bytes | None]) -> SnapshotPoint | None:
    """Return the boundary of the snapshot from which the catalog was installed.

    ``boundary`` reads the stored bytes. Return None if the catalog was never installed from a
    snapshot, or if those bytes are corrupt. Corruption is no error here: the boundary is needed
    only if the journal does not match the catalog, and that mismatch then counts as damage.
    """
    try:
        data = boundary()
        return None if data is None else decode_point(data)
    except Corruption, PackingError:
        return None


def is_as_installed(boundary: Callable[[], bytes | None], applied: tuple[int, int]) -> bool:
    """Return whether the catalog is an installed snapshot that has applied nothing since."""
    point = installed_at(boundary)
    return point is not None and (point.index, point.term) == applied


def decode_point(data: bytes) -> SnapshotPoint:
    """Decode a snapshot boundary. Raises: PackingError."""
    fields = unpack(data)
    try:
        index, term, entries, *_ = fields
        before, last = entries
        return SnapshotPoint(index=index, term=term, entries=(_entry(before), _entry(last)))
    except (AssertionError, TypeError, ValueError) as error:
        raise PackingError("not a snapshot point") from error


def _entry(row: list[Any]) -> tuple[bytes, int, int]:
    command, index, term = row
    if type(command) is not bytes or type(index) is not int or type(term) is not int:
        raise TypeError("an entry is (bytes, index, term)")
    return command, index, term


class _Failure(Struct, frozen=True):
    """A failed fetch."""

    at: float
    source: NodeId
    why: str


class SnapshotFetch:
    """Fetches and installs one snapshot at a time, when the leader's log lacks needed entries."""

    def __init__(
        self,
        *,
        raft: RaftNode,
        store: CatalogStore,
        sources: Callable[[], Sequence[NodeId]],
        jobs: Jobs,
        on_installed: Callable[[], None],
    ) -> None:
        """``sources`` returns the connected members."""
        self._sources = sources
        self._raft = raft
        self._store = store
        self._slot: JobSlot[Downloaded, str] = JobSlot(jobs)
        self._loop = asyncio.get_running_loop()
        self._task: asyncio.Task[None] | None = None
        self._point: asyncio.Future[SnapshotPoint | None] | None = None
        self._fetches = 0
        # Failed fetches, by leader. A fetch counts as failed until it has succeeded.
        self._failures: Counter[NodeId] = Counter()
        # The leader that triggered the running fetch, and its source.
        self._running: tuple[NodeId, NodeId] | None = None
        # The progress of the running fetch, or else of the last one.
        self._downloaded = Downloaded(0, 0)
        self._rate = RecentRate(self._loop.time())
        self._failure: _Failure | None = None  # Set if the last fetch failed.
        self._on_installed = on_installed

    @property
    def is_running(self) -> bool:
        return self._task is not None

    def progress(self) -> SnapshotProgress | None:
        """Return the progress of the needed snapshot, also between two attempts."""
        if self._running is not None:
            _, source = self._running
            bytes_done, bytes_total, _ = self._downloaded
            counts = (bytes_done, bytes_total, round(self._rate.bytes_s(self._loop.time())))
        elif (failure := self._recent_failure()) is not None:
            source = failure.source
            counts = (0, 0, 0)
        else:
            return None
        why = "" if self._failure is None else self._failure.why
        return SnapshotProgress(name_of(source), *counts, why, self._downloaded.steps)

    def _take_progress(self, progress: Downloaded) -> None:
        if self._failure is not None and OWN_DISK_WORDS in self._failure.why:
            self._failure = None  # A job reports progress only after it has found disk space.
        if not self._downloaded.bytes_total:  # The rate leaves out the wait for the source.
            self._rate = RecentRate(self._loop.time())
        self._downloaded = progress
        self._rate.note(progress.bytes_done, self._loop.time())

    def warnings(self) -> list[str]:
        """Return a warning while a failed fetch is being retried."""
        if (failure := self._recent_failure()) is None:
            return []
        return [
            "this node needs a copy of the catalog, and got none from "
            f"{name_of(failure.source)} ({failure.why}): "
            "if disk space is short, see `sos help member-is-not-in-sync`"
        ]

    def _recent_failure(self) -> _Failure | None:
        failure = self._failure
        return failure if failure and self._loop.time() - failure.at <= _FAILURE_SHOWN_S else None

    def need(self, leader: NodeId, index: int) -> None:
        """Start a fetch, because ``leader`` has compacted entries that this node lacks.

        Raft calls this. The leader is the first source. After a failure, the other members are
        tried in turn, because the leader's catalog may be corrupt or its disk full.
        """
        sources = [leader, *(node for node in self._sources() if node != leader)]
        if self._running is not None:
            previous_leader, source = self._running
            if previous_leader != leader or source not in sources:
                # The source may be paused, and the job would keep waiting for it.
                self._slot.cancel()
        if self._task is None:
            source = sources[self._failures[leader] % len(sources)]
            log.info("core.snapshot.needed", peer=source, index=index)
            self._task = self._loop.create_task(self._run(leader, source))
            self._task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._task = None
        if not task.cancelled():
            # A bug or a FatalStop reaches the event loop's handler, which stops the process.
            task.result()

    async def _run(self, leader: NodeId, source: NodeId) -> None:
        self._fetches += 1
        self._running = (leader, source)
        self._downloaded = Downloaded(0, 0)
        self._failure = self._recent_failure()
        # The source must keep the log entries at the snapshot's boundary, and the leader must keep
        # the entries after it.
        holders = sorted({source, leader})
        holding = self._loop.create_task(self._hold_log(holders, self._fetches))
        is_installed = False
        try:
            is_installed = await self._fetch_and_install(leader, source)
        finally:
            self._running = None
            holding.cancel()
            if not is_installed:
                self._send_hold(holders, 0)
        if is_installed:
            self._failures.clear()
        else:
            await asyncio.sleep(_RETRY_S)  # Raft calls ``need`` again.

    async def _hold_log(self, holders: Sequence[NodeId], fetch: int) -> None:
        while True:
            self._send_hold(holders, fetch)
            await asyncio.sleep(RENEW_S)

    def _send_hold(self, holders: Sequence[NodeId], fetch: int) -> None:
        for node in holders:
            self._raft.send_app(node, HoldLog(fetch).encode())

    async def _fetch_and_install(self, leader: NodeId, peer: NodeId) -> bool:
        path = await self._slot.run(FetchSnapshot(peer), self._take_progress)
        if path is None:
            return False  # No gateway is running yet.
        self._failures[leader] += 1
        if isinstance(path, JobFailed):
            log.warning("core.snapshot.failed", peer=peer, why=str(path))
            return self._fail(peer, str(path))
        try:
            return await self._install(peer, path)
        finally:
            await asyncio.to_thread(_remove, path)

    async def _install(self, peer: NodeId, path: str) -> bool:
        """Verify and install the snapshot at ``path``, and return whether that succeeded."""
        try:
            snapshot = await asyncio.to_thread(check_snapshot, path)
            member_list = await asyncio.to_thread(snapshot_members, path)
        except Corruption as error:
            log.error("core.snapshot.damaged", peer=peer, why=str(error))
            return self._fail(peer, str(error))
        except Shortage as error:
            log.warning("core.snapshot.failed", peer=peer, why=str(error))
            return self._fail(peer, str(error))
        point = await self._ask_point(peer, snapshot.index)
        if point is None or (point.index, point.term) != (snapshot.index, snapshot.term):
            log.warning("core.snapshot.detached", peer=peer, index=snapshot.index)
            return self._fail(peer, "its source did not give the log entries at which it stands")
        self._failure = None
        decision = self._raft.install(
            point,
            MemberList.of(member_list.members, epoch=member_list.epoch),
            lambda: _swap(self._store, path, point),
        )
        log.info("core.snapshot.installed", index=point.index, decision=decision.value)
        if decision is InstallDecision.INSTALL:
            self._on_installed()
        return decision is not InstallDecision.IGNORE

    def _fail(self, source: NodeId, why: str) -> Literal[False]:
        self._failure = _Failure(self._loop.time(), source, why)
        return False

    async def _ask_point(self, peer: NodeId, index: int) -> SnapshotPoint | None:
        self._point = self._loop.create_future()
        if not self._raft.send_app(peer, PointQuestion(index).encode()):
            return None
        try:
            async with asyncio.timeout(_POINT_S_MAX):
                return await self._point
        except TimeoutError:
            return None
        finally:
            self._point = None

    def take_point(self, data: bytes) -> None:
        """Accept the boundary entries from the source. Raises: PackingError.

        Empty ``data`` means that the source has compacted them.
        """
        point = decode_point(data) if data else None
        if self._point is not None and not self._point.done():
            self._point.set_result(point)


def _remove(path: str) -> None:
    """Delete a snapshot that was not installed. An installed one has already been renamed."""
    if os.path.lexists(path):
        os.unlink(anchored(path))


def _swap(store: CatalogStore, path: str, point: SnapshotPoint) -> None:
    store.install_snapshot(path, encode_point(point))
