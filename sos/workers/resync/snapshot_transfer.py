"""Serves and fetches catalog snapshots, for a member that is too far behind to use the log.

A gateway writes a consistent snapshot from its read-only environment and serves it on the blob
port, with a checksum on every piece. The fetching side resumes after a lost connection.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from itertools import count
from math import ceil
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from sos.base.checksum import crc64nvme
from sos.base.errors import EXIT_DISK, Corruption, FatalStop, Unavailable
from sos.base.failpoints import hit
from sos.base.limits import BLOCK_BYTES, COPY_SYNC_BYTES, MIB, SNAPSHOT_COPIES_MAX, SNAPSHOT_KEPT_S
from sos.base.names.node_id import name_of
from sos.base.reporting.snapshot_progress import OWN_DISK_WORDS
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock, IdSource
from sos.blob.rpc.errors import NotHere
from sos.blob.rpc.messages import Status
from sos.blob.store.disk_threads import await_uncancelled
from sos.catalog.integrity.scan import scan_copy
from sos.catalog.schema.model import NodeId
from sos.catalog.store.environment import INCOMING, LmdbError
from sos.host.filesystem import files, lookup
from sos.host.filesystem.anchor import anchored, ensure_directory, remove_file
from sos.host.storage.disk import free_bytes, write_all
from sos.host.storage.io_errors import is_disk_fault
from sos.link.jobs import Job, Report

if TYPE_CHECKING:
    from sos.blob.rate_limit import Throttle
    from sos.blob.rpc.client import PeerClient
    from sos.blob.rpc.exchange import PeerExchange
    from sos.blob.rpc.handshake import PeerAddress
    from sos.blob.rpc.server import PeerServer
    from sos.catalog.store.reader import ViewSource
    from sos.host.gateway_locks import GatewayLocks
    from sos.service.replicas.peers import MemberAddresses

ROUTE: Final = "/snapshot/"
SERVED: Final = "outgoing"  # A subdirectory of DATA/catalog.
_TOKEN_HEX: Final = 32
_PART: Final = ".part"
# How long a fetch waits for the peer to write more of a snapshot.
_WRITE_S_MAX: Final = 600.0
# Consecutive attempts without progress. A transfer over a slow link can take hours.
_ATTEMPTS_MAX: Final = 8
RETRY_PAUSE_S: Final = 0.5  # The pause before a fetch resumes.
# A snapshot unread for this long is deleted when another one is requested.
_ABANDONED_S: Final = 60.0
# How long the size of a snapshot that did not fit is remembered. Deletes may shrink the catalog.
_SIZE_KEPT_S: Final = 300.0


class Downloaded(NamedTuple):
    bytes_done: int
    bytes_total: int  # 0 until the peer has written the snapshot.
    steps: int = 0  # See ``SnapshotProgress``.


class FetchSnapshot(Job[Downloaded, str], frozen=True):
    """Downloads a snapshot, and returns its path."""

    peer: NodeId


class _NoSpace(Unavailable):
    """The local disk has no space for a snapshot."""


class SnapshotServer:
    """Writes a snapshot on the first request for a token, and serves ranges of it.

    The next request of a fetch may reach another gateway of this node, so the file holds all state.
    Its name identifies the member, whose new fetch replaces its previous snapshot. Its modification
    time is the time of the last read.
    """

    def __init__(
        self,
        directory: Path,
        *,
        floor_bytes: int,
        reader: ViewSource,
        clock: Clock,
        throttle: Throttle,
        siblings: GatewayLocks,
        repair_inline_bodies: Callable[[Callable[[], object]], Awaitable[object]],
        on_fatal: Callable[[FatalStop], None],
    ) -> None:
        """A snapshot must leave ``floor_bytes`` free, below which a node accepts no log entries.

        ``repair_inline_bodies`` repairs corrupt inline bodies in the local catalog. ``on_fatal``
        stops the process after an I/O error.
        """
        self._repair_inline_bodies = repair_inline_bodies
        self._checked_batches = 0  # Batches of inline bodies checked so far, as a sign of progress.
        self._served: set[NodeId] = set()
        self._on_fatal = on_fatal
        self._floor_bytes = floor_bytes
        self._directory = directory / SERVED
        self._reader = reader
        self._clock = clock
        self._throttle = throttle
        self._siblings = siblings

    def serve(self, server: PeerServer) -> None:
        """Accept snapshot requests on the blob port."""
        server.add_route("GET", ROUTE, self._get)

    def remove_leftovers(self) -> None:
        """Delete the snapshots from before a restart. Gateway 0 calls this at startup."""
        empty_directory(self._directory)

    async def remove_unread(self) -> None:
        """Delete the snapshots that have not been read for a long time. Called periodically."""
        await asyncio.to_thread(self._remove_old, SNAPSHOT_KEPT_S)

    async def _get(self, exchange: PeerExchange) -> None:
        """Send a snapshot from the requested offset, and delete it once it has been sent.

        A request for offset 0 first writes the snapshot, unless it exists.
        """
        token = exchange.path.removeprefix(ROUTE)
        offset = exchange.query.get("offset", "0")
        if len(token) != _TOKEN_HEX or not _is_hex(token) or not _is_offset(offset):
            await exchange.answer(Status.BAD_REQUEST, "not a token and an offset")
            return
        path = self._directory / f"{exchange.sender}.{token}"
        if int(offset) == 0:
            with exchange.reporting_progress(self._position):
                # One snapshot at a time per node, because each relies on the free space it saw.
                async with self._siblings.lock((b"copy of the catalog",)):
                    if not lookup.exists(path):
                        await self._write_snapshot(path, exchange.sender)
        try:
            descriptor = files.open_file(anchored(path), os.O_RDONLY)
        except FileNotFoundError:
            await exchange.answer(Status.NOT_HERE)
            return
        try:
            self._touch(descriptor)
            size_bytes = os.fstat(descriptor).st_size
            pieces = self._pieces(descriptor, int(offset))
            await exchange.answer_body(pieces, size_bytes=size_bytes)
        finally:
            os.close(descriptor)
        # The transfer is complete, so free the space. Unlinking several GiB can take a second.
        await asyncio.to_thread(remove_file, path)

    def _count_batch(self) -> None:
        self._checked_batches += 1

    def _position(self) -> tuple[int, int]:
        """Return a value that changes while any snapshot of this node is being written.

        A request that waits for another member's snapshot thus reports progress too.
        """
        written_bytes = 0
        with suppress(OSError):  # The writer may just have renamed its file.
            parts = lookup.glob(self._directory, f"*{_PART}")
            written_bytes = sum(part.stat().st_size for part in parts)
        return self._checked_batches, written_bytes

    def _touch(self, descriptor: int) -> None:
        now_ns = self._clock.wall_ms() * 1_000_000
        os.utime(descriptor, ns=(now_ns, now_ns))

    async def _pieces(self, descriptor: int, offset: int) -> AsyncIterator[tuple[bytes, int]]:
        while piece := await asyncio.to_thread(files.pread, descriptor, BLOCK_BYTES, offset):
            self._touch(descriptor)  # A long transfer must not make the snapshot look abandoned.
            await self._throttle(len(piece))
            yield piece, crc64nvme(piece)
            offset += len(piece)

    async def _write_snapshot(self, path: Path, member: NodeId) -> None:
        """Write a snapshot for ``member`` to ``path``. Raises: Unavailable.

        If the member has had a snapshot before, corrupt inline bodies are repaired first.
        """
        self._remove_abandoned(member)
        # A member that asks again may have found the last snapshot corrupt.
        if member in self._served:
            self._served.remove(member)
            await self._repair_inline_bodies(self._count_batch)
        self._reader.refresh()
        log.info("snapshot.copy.started", member=member)
        part = path.with_name(path.name + _PART)
        try:
            _check_space(
                self._directory, self._reader.live_bytes() + self._floor_bytes, disk="its disk"
            )
            await asyncio.to_thread(self._reader.copy_snapshot, part)
            hit("snapshot.before_rename")
            files.replace(anchored(part), anchored(path))
            hit("snapshot.after_rename")
            self._served.add(member)
        # The disk is full, or a newer fetch by the same member deleted the file.
        except (LmdbError, OSError) as error:
            _stop_for_disk(error, part, self._on_fatal)
            remove_file(part)
            log.warning("snapshot.copy.failed", member=member, why=str(error))
            raise Unavailable(f"writing the snapshot failed: {error}") from error
        except BaseException:
            remove_file(part)
            raise

    def _remove_abandoned(self, member: NodeId) -> None:
        """Delete abandoned snapshots. Raises: Unavailable if too many remain."""
        # An operator may have deleted the directory.
        ensure_directory(self._directory)
        self._remove_old(_ABANDONED_S)
        # The member may have a new incarnation since its last fetch.
        name = name_of(member)
        for path in lookup.glob(self._directory, f"{name}@*"):
            remove_file(path)
        if len(list(self._directory.iterdir())) >= SNAPSHOT_COPIES_MAX:
            raise Unavailable("too many catalog snapshots are being served")

    def _remove_old(self, unread_s: float) -> None:
        # File times follow the wall clock, which can jump either way. At worst a snapshot is
        # written twice.
        now_s = self._clock.wall_ms() / 1000
        for path in lookup.glob(self._directory, "*"):
            with suppress(FileNotFoundError):
                if abs(now_s - path.stat().st_mtime) > unread_s:
                    os.unlink(anchored(path))


class SnapshotFetcher:
    """Downloads a peer's catalog snapshot for a local core that has fallen behind."""

    def __init__(
        self,
        directory: Path,
        *,
        floor_bytes: int,
        members: MemberAddresses,
        peers: PeerClient,
        ids: IdSource,
        verify: Callable[[Path, Callable[[], object]], Awaitable[None]],
        on_fatal: Callable[[FatalStop], None],
    ) -> None:
        """``floor_bytes`` and ``on_fatal`` are described at ``SnapshotServer``.

        ``verify`` checks the whole snapshot, as ``verify_in_child`` does, and raises Unavailable.
        """
        self._floor_bytes = floor_bytes
        self._verify = verify
        self._directory = directory / INCOMING
        self._members = members
        self._peers = peers
        self._ids = ids
        self._on_fatal = on_fatal
        # The time and size of the last snapshot that did not fit.
        self._too_large: tuple[float, int] | None = None

    async def fetch(self, node: NodeId, report: Report[Downloaded] = lambda _: None) -> str:
        """Fetch a durable, verified snapshot from ``node``, and return its path.

        The core installs or deletes the file. Raises: Unavailable.
        """
        found = self._members.of(frozenset((node,)))
        if not found:
            raise Unavailable(f"{node} is not a member")
        await asyncio.to_thread(empty_directory, self._directory)
        # Check the space before making the peer write its whole catalog again.
        rejected_at_s, size_bytes = self._too_large or (0.0, 0)
        is_size_known = asyncio.get_running_loop().time() - rejected_at_s < _SIZE_KEPT_S
        _check_space(self._directory, self._floor_bytes + (size_bytes if is_size_known else 0))
        report(Downloaded(0, 0))  # This signals that the space check passed.
        token = self._ids.random_bytes(_TOKEN_HEX // 2).hex()
        path = self._directory / token
        descriptor = files.open_file(anchored(path), os.O_WRONLY | os.O_CREAT | os.O_EXCL)
        try:
            size_bytes = await self._download(found[0], token, descriptor, report)
            await await_uncancelled(asyncio.to_thread(files.sync, descriptor))
            await self._verify(path, _step_reporter(report, size_bytes))
        except BaseException as error:
            _stop_for_disk(error, path, self._on_fatal)
            remove_file(path)
            raise
        finally:
            os.close(descriptor)
        return str(path)

    async def _download(
        self, peer: PeerAddress, token: str, descriptor: int, report: Report[Downloaded]
    ) -> int:
        """Download the snapshot into ``descriptor``, and return its size."""
        offset = 0
        size_bytes = -1
        attempts = 0
        on_progress = _step_reporter(report, 0)
        while attempts < _ATTEMPTS_MAX:
            attempts += 1
            try:
                target = f"{ROUTE}{token}?progress=1&offset={offset}"
                async with self._peers.call(
                    peer, "GET", target, answer_s_max=_WRITE_S_MAX, on_progress=on_progress
                ) as answer:
                    size_bytes = answer.head.size_bytes
                    _check_space(self._directory, size_bytes - offset + self._floor_bytes)
                    report(Downloaded(offset, size_bytes))
                    async for piece, _ in answer.body():
                        await await_uncancelled(
                            asyncio.to_thread(write_all, files.pwrite, descriptor, piece, offset)
                        )
                        offset += len(piece)
                        report(Downloaded(offset, size_bytes))
                        if piece:
                            attempts = 0
                        if offset % COPY_SYNC_BYTES < len(piece):
                            await await_uncancelled(asyncio.to_thread(files.sync_data, descriptor))
                        hit("resync.catalog.half")
            except NotHere as error:
                raise Unavailable("the peer no longer has the snapshot") from error
            except _NoSpace:
                self._too_large = (asyncio.get_running_loop().time(), size_bytes)
                raise
            except Unavailable as error:
                if attempts == _ATTEMPTS_MAX:
                    raise
                log.warning("snapshot.fetch.resumed", peer=peer.node, offset=offset, why=str(error))
            # Every piece was verified, so a lost END frame does not matter.
            if offset == size_bytes:
                return size_bytes
            await asyncio.sleep(RETRY_PAUSE_S)
        raise Unavailable(f"incomplete snapshot: {offset} of {size_bytes} bytes")


def _step_reporter(report: Report[Downloaded], size_bytes: int) -> Callable[[], None]:
    """Return a function that reports one more step of a phase in which no bytes arrive."""
    steps = count(1)
    return lambda: report(Downloaded(size_bytes, size_bytes, next(steps)))


async def verify_in_child(path: Path, on_progress: Callable[[], object] = lambda: None) -> None:
    """Verify that all records of a snapshot are present and valid.

    The peer may have read corrupt data from its own disk. Raises: Unavailable.
    """
    try:
        await scan_copy(path, on_progress)
    except Corruption as error:
        log.error("snapshot.copy.damaged", why=str(error))
        raise Unavailable(f"the snapshot is damaged: {error}") from error


def _stop_for_disk(error: BaseException, path: Path, on_fatal: Callable[[FatalStop], None]) -> None:
    """Stop the process on a disk fault, because the same disk also holds the catalog."""
    if isinstance(error, OSError) and is_disk_fault(error):
        on_fatal(FatalStop(f"write of {path} failed: {error.strerror}", exit_code=EXIT_DISK))


def _check_space(directory: Path, needed_bytes: int, *, disk: str = OWN_DISK_WORDS) -> None:
    """Raise Unavailable unless ``needed_bytes`` are free.

    A snapshot must leave space for the journal and the catalog. It may use the larger reserve at
    which client writes are rejected, because a member cannot recover without its snapshot.
    """
    if (lacking_bytes := needed_bytes - free_bytes(directory)) > 0:
        raise _NoSpace(
            f"{disk} has no room for a copy of the catalog: "
            f"{ceil(lacking_bytes / MIB)} MiB more must be free"
        )


def _is_hex(text: str) -> bool:
    return all(letter in "0123456789abcdef" for letter in text)


def _is_offset(text: str) -> bool:
    return text.isascii() and text.isdecimal() and len(text) <= 15


def empty_directory(directory: Path) -> None:
    """Create ``directory``, or delete the files that a dead process left in it.

    Raises: OSError, also if the parent directory is missing.
    """
    ensure_directory(directory)  # If the path is a file, ``iterdir`` raises below.
    for path in directory.iterdir():
        remove_file(path)
