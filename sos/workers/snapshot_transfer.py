"""Copies of the catalog for a member whose log no longer reaches back far enough: served, and fetched.

A gateway makes a consistent copy from its own read-only environment and serves it by range on the blob port,
every piece under a checksum; the fetching side resumes where it was after a lost connection.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from math import ceil
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from sos.base.checksum import crc64nvme
from sos.base.errors import EXIT_DISK, Corruption, FatalStop, Unavailable
from sos.base.failpoints import hit
from sos.base.limits import BLOCK_BYTES, COPY_SYNC_BYTES, MIB, SNAPSHOT_COPIES_MAX, SNAPSHOT_KEPT_S
from sos.base.telemetry import log
from sos.blob.rpc.errors import NotHere
from sos.blob.rpc.messages import Status
from sos.blob.store.disk_threads import to_its_end
from sos.catalog.integrity.scan import scan_copy
from sos.catalog.schema.model import NodeId
from sos.catalog.store.environment import INCOMING, LmdbError
from sos.host.disk import is_disk_fault, write_all
from sos.host.disk_sizes import free_bytes
from sos.link.snapshot_progress import OWN_DISK_WORDS

if TYPE_CHECKING:
    from sos.base.clock import Clock, IdSource
    from sos.blob.rate_limit import Throttle
    from sos.blob.rpc.client import PeerClient
    from sos.blob.rpc.exchange import PeerExchange
    from sos.blob.rpc.handshake import PeerAddress
    from sos.blob.rpc.server import PeerServer
    from sos.catalog.store.reader import CatalogReader
    from sos.host.shared_memory import Siblings
    from sos.service.peers import MemberAddresses
    from sos.workers.resync import Report

ROUTE: Final = "/snapshot/"
SERVED: Final = "outgoing"  # below DATA/catalog
_TOKEN_HEX: Final = 32
_PART: Final = ".part"
_COPY_S_MAX: Final = 600.0  # a copy of 100 GiB at 200 MiB/s
_ATTEMPTS_MAX: Final = 8  # in a row that bring nothing: a copy over a thin link takes hours
_PAUSE_S: Final = 0.5
_GIVEN_UP_S: Final = 60.0  # a copy that was not read for so long goes when another one is wanted
_SIZE_KEPT_S: Final = 300.0  # of a copy that found no room; deletes may have made it smaller since


class _NoRoom(Unavailable):
    """For a copy, on this node's disk."""


class SnapshotServer:
    """Makes a copy at the first request for a token, and serves ranges of it.

    Every gateway of a node serves: the next request of a fetch may reach another one, so all that is known of a
    copy is its file. The name says for whom it is (a member that begins anew no longer wants its last one), the
    file's time when it was last asked for.
    """

    def __init__(
        self,
        directory: Path,
        *,
        floor_bytes: int,
        reader: CatalogReader,
        clock: Clock,
        throttle: Throttle,
        siblings: Siblings,
        restore_bodies: Callable[[], Awaitable[object]],
        on_fatal: Callable[[FatalStop], None],
    ) -> None:
        """``floor_bytes``: what a copy leaves free; below it a node takes no log entries (``sos.host.disk_sizes``).

        ``restore_bodies``: as that of ``CatalogAccess``. ``on_fatal``: ends the process after an I/O error.
        """
        self._restore_bodies = restore_bodies
        self._served: set[NodeId] = set()
        self._on_fatal = on_fatal
        self._floor_bytes = floor_bytes
        self._directory = directory / SERVED
        self._reader = reader
        self._clock = clock
        self._throttle = throttle
        self._siblings = siblings

    def serve(self, server: PeerServer) -> None:
        """Take requests on the blob port."""
        server.add_route("GET", ROUTE, self._get)

    def remove_leftovers(self) -> None:
        """At the start of the node's first gateway: fetches of an earlier life begin afresh."""
        empty_directory(self._directory)

    async def remove_unread(self) -> None:
        """Now and then: the room of copies that nobody asked for again."""
        await asyncio.to_thread(self._remove_old, SNAPSHOT_KEPT_S)

    async def _get(self, exchange: PeerExchange) -> None:
        token = exchange.path.removeprefix(ROUTE)
        offset = exchange.query.get("offset", "0")
        if len(token) != _TOKEN_HEX or not _is_hex(token) or not _is_offset(offset):
            await exchange.answer(Status.BAD_REQUEST, "not a token and an offset")
            return
        path = self._directory / f"{exchange.sender}.{token}"
        async with self._siblings.alone((b"copy of the catalog",)):  # each counts on the free room
            if not path.exists():
                if int(offset) > 0:
                    await exchange.answer(Status.NOT_HERE)
                    return
                await self._make(path, exchange.sender)
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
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
        # Read to its end: the room is free for the next. In a thread: unlinking 5 GiB took 846 ms.
        await asyncio.to_thread(_unlink, path)

    def _touch(self, descriptor: int) -> None:
        now_ns = self._clock.wall_ms() * 1_000_000
        os.utime(descriptor, ns=(now_ns, now_ns))

    async def _pieces(self, descriptor: int, offset: int) -> AsyncIterator[tuple[bytes, int]]:
        while piece := await asyncio.to_thread(os.pread, descriptor, BLOCK_BYTES, offset):
            self._touch(descriptor)  # a large one takes longer than an unread one is kept
            await self._throttle(len(piece))
            yield piece, crc64nvme(piece)
            offset += len(piece)

    async def _make(self, path: Path, member: NodeId) -> None:
        """Raises: Unavailable."""
        self._make_room(member)
        if member in self._served:  # perhaps it found the last copy damaged
            self._served.remove(member)
            await self._restore_bodies()
        self._reader.refresh()
        log.info("snapshot.copy.started", member=member)
        part = path.with_name(path.name + _PART)
        try:
            _check_space(
                self._directory, self._reader.live_bytes() + self._floor_bytes, disk="its disk"
            )
            await asyncio.to_thread(self._reader.copy_snapshot, part)
            hit("snapshot.before_rename")
            part.rename(path)
            hit("snapshot.after_rename")
            self._served.add(member)
        except (LmdbError, OSError) as error:  # no room; or a newer fetch of this member removed it
            _stop_for_disk(error, part, self._on_fatal)
            _unlink(part)
            log.warning("snapshot.copy.failed", member=member, why=str(error))
            raise Unavailable(f"the copy failed: {error}") from error
        except BaseException:
            _unlink(part)
            raise

    def _make_room(self, member: NodeId) -> None:
        """Remove copies that nobody reads any more. Raises: Unavailable when too many are left."""
        self._directory.mkdir(mode=0o700, exist_ok=True)  # a person may have made room
        self._remove_old(_GIVEN_UP_S)
        name, _, _ = member.partition("@")  # it may have been wiped in its last fetch
        for path in self._directory.glob(f"{name}@*"):
            _unlink(path)
        if len(list(self._directory.iterdir())) >= SNAPSHOT_COPIES_MAX:
            raise Unavailable("too many copies of the catalog are being served")

    def _remove_old(self, unread_s: float) -> None:
        # File times are wall times, and a clock may be set either way: at worst a copy is made twice.
        now_s = self._clock.wall_ms() / 1000
        for path in self._directory.glob("*"):
            with suppress(FileNotFoundError):
                if abs(now_s - path.stat().st_mtime) > unread_s:
                    path.unlink()


class SnapshotFetcher:
    """Jobs of a lagging core: bring a copy of a peer's catalog to this disk."""

    def __init__(
        self,
        directory: Path,
        *,
        floor_bytes: int,
        members: MemberAddresses,
        peers: PeerClient,
        ids: IdSource,
        verify: Callable[[Path], Awaitable[None]],
        on_fatal: Callable[[FatalStop], None],
    ) -> None:
        """``floor_bytes``, ``on_fatal``: as above. ``verify``: reads the whole copy, as ``verify_in_child`` does. Raises: Unavailable."""
        self._floor_bytes = floor_bytes
        self._verify = verify
        self._directory = directory / INCOMING
        self._members = members
        self._peers = peers
        self._ids = ids
        self._on_fatal = on_fatal
        self._too_large: tuple[float, int] | None = None  # when a copy found no room, and its bytes

    async def fetch(self, node: NodeId, report: Report = lambda _: None) -> dict[str, Any]:
        """``{"path": file}``: a whole, durable, verified copy; the core removes or installs it.

        ``report`` is told ``bytes_done`` and ``bytes_total`` from the peer's answer on. Raises: Unavailable.
        """
        found = self._members.of(frozenset((node,)))
        if not found:
            raise Unavailable(f"{node} is no member")
        await asyncio.to_thread(empty_directory, self._directory)
        # Before the peer writes its whole catalog once more.
        at, size_bytes = self._too_large or (0.0, 0)
        is_known = asyncio.get_running_loop().time() - at < _SIZE_KEPT_S
        _check_space(self._directory, self._floor_bytes + (size_bytes if is_known else 0))
        report({"bytes_done": 0, "bytes_total": 0})  # there is room, for all that is known
        token = self._ids.random_bytes(_TOKEN_HEX // 2).hex()
        path = self._directory / token
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            await self._copy(found[0], token, descriptor, report)
            await to_its_end(asyncio.to_thread(os.fsync, descriptor))
            await self._verify(path)
        except BaseException as error:
            _stop_for_disk(error, path, self._on_fatal)
            _unlink(path)
            raise
        finally:
            os.close(descriptor)
        return {"path": str(path)}

    async def _copy(self, peer: PeerAddress, token: str, descriptor: int, report: Report) -> None:
        offset, size_bytes, attempts = 0, -1, 0
        while attempts < _ATTEMPTS_MAX:
            attempts += 1
            try:
                target = f"{ROUTE}{token}?offset={offset}"
                async with self._peers.call(
                    peer, "GET", target, answer_s_max=_COPY_S_MAX
                ) as answer:
                    size_bytes = answer.head.size_bytes
                    _check_space(self._directory, size_bytes - offset + self._floor_bytes)
                    report({"bytes_done": offset, "bytes_total": size_bytes})
                    async for piece, _ in answer.body():
                        await to_its_end(
                            asyncio.to_thread(write_all, os.pwrite, descriptor, piece, offset)
                        )
                        offset += len(piece)
                        report({"bytes_done": offset, "bytes_total": size_bytes})
                        if piece:
                            attempts = 0
                        if offset % COPY_SYNC_BYTES < len(piece):
                            await to_its_end(asyncio.to_thread(os.fdatasync, descriptor))
                        hit("resync.catalog.half")
            except NotHere as error:
                raise Unavailable("the peer no longer has the copy") from error
            except _NoRoom:
                self._too_large = (asyncio.get_running_loop().time(), size_bytes)
                raise
            except Unavailable as error:
                if attempts == _ATTEMPTS_MAX:
                    raise
                log.warning("snapshot.fetch.resumed", peer=peer.node, offset=offset, why=str(error))
            # Each piece was found right; only the end was lost, if anything.
            if offset == size_bytes:
                return
            await asyncio.sleep(_PAUSE_S)
        raise Unavailable(f"a copy of {offset} of {size_bytes} bytes")


async def verify_in_child(path: Path) -> None:
    """Check every record of a copy, and that none is missing: what the peer read from its disk may be damaged.

    Raises: Unavailable.
    """
    try:
        await scan_copy(path)
    except Corruption as error:
        log.error("snapshot.copy.damaged", why=str(error))
        raise Unavailable(f"the copy is damaged: {error}") from error


def _stop_for_disk(error: BaseException, path: Path, on_fatal: Callable[[FatalStop], None]) -> None:
    """Nothing rests on a copy yet, but the disk that failed it has the catalog, too."""
    if isinstance(error, OSError) and is_disk_fault(error):
        on_fatal(FatalStop(f"write of {path} failed: {error.strerror}", exit_code=EXIT_DISK))


def _check_space(directory: Path, needed_bytes: int, *, disk: str = OWN_DISK_WORDS) -> None:
    """Copies must not take the room of journal and catalog; new writes are refused long before.

    Not more than that: a member without a catalog heals nobody's disk, and waits for this one. Raises: Unavailable.
    """
    if (lacking := needed_bytes - free_bytes(directory)) > 0:
        raise _NoRoom(
            f"{disk} has no room for a copy of the catalog: {ceil(lacking / MIB)} MiB more must be free"
        )


def _unlink(path: Path) -> None:
    path.unlink(missing_ok=True)


def _is_hex(text: str) -> bool:
    return all(letter in "0123456789abcdef" for letter in text)


def _is_offset(text: str) -> bool:
    return text.isascii() and text.isdecimal() and len(text) <= 15


def empty_directory(directory: Path) -> None:
    """Make ``directory``, or remove what a dead process left in it. Raises: OSError, also if its parent was wiped."""
    with suppress(FileExistsError):  # a file of that name shows below
        directory.mkdir(mode=0o700)
    for path in directory.iterdir():
        _unlink(path)
