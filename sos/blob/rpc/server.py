"""The blob port's server, which serves local replicas to other members and stores theirs.

Routes (the targets of REQUEST frames)::

    PUT    /blob/ID     Stores the body. Returns the durable size and checksum.
    GET    /blob/ID?start=N&stop=N
                        Returns the verified blocks that cover the range, or NOT_HERE or
                        DAMAGED. copy=1 applies the resync rate limit. any=CRC64 also
                        allows intact blocks from a quarantined replica. trim=1 cuts the
                        first and last block to the range. On a private socket, the
                        response's text is the directory for ``DriveCaches``.
    DELETE /blob/ID     Rejected if the local catalog references the blob.
    GET    /inventory?after=ID&limit=N
                        Returns 16-byte ids in ascending order. With comparison=TOKEN, no
                        gateway uses a scan older than the first request with that token.
                        PROCESSING responses come while the scan advances.
    POST   /pin         Pins the ids in the body for 30 s. Returns those that are present.
    GET    /ping
    GET    /puts        Turns the connection into a put channel (``put_channel``).

Other modules register further routes with ``add_route``.
"""

import asyncio
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, aclosing
from operator import attrgetter
from typing import Final

from sos.base.checksum import crc64nvme
from sos.base.disk_health import BACKLOG_S
from sos.base.errors import Corruption, DiskFull, FatalStop, Unavailable
from sos.base.free_space import Claim, Purpose
from sos.base.limits import BLOCK_BYTES, GIB, LISTEN_BACKLOG, PEER_DEAD_S
from sos.base.reporting.telemetry import RateLimitedLog, log
from sos.base.timing.clock import Clock, IdSource, SystemClock, SystemIds
from sos.base.timing.slowdown import Slowdown
from sos.blob.rate_limit import Throttle, unthrottled
from sos.blob.rpc import put_channel
from sos.blob.rpc.connection import BlobConnection, Buffer, deadline
from sos.blob.rpc.errors import PeerUnreachable
from sos.blob.rpc.exchange import PeerExchange
from sos.blob.rpc.handshake import Admit, PeerAddress, PeerIdentity, receive
from sos.blob.rpc.messages import Frame, Status, decode_request
from sos.blob.store.batch import SmallBlob
from sos.blob.store.buffer_ledger import BufferLedger
from sos.blob.store.corrupt_replicas import CorruptReplicaHandler
from sos.blob.store.files import BlobFile, BlobFiles
from sos.blob.store.format import BLOB_ID_BYTES, block_size
from sos.catalog.schema.model import BlobId, NodeId
from sos.net.connection_limits import choose_evictions, connection_limit
from sos.net.listener import Listener, adopt
from sos.peer.frames import FrameError
from sos.peer.refusals import HandshakeFailed
from sos.peer.stream import PeerStream, Role

__all__ = ["Handler", "PeerAddress", "PeerExchange", "PeerIdentity", "PeerServer"]

CONNECTIONS_MAX: Final = 1024
UNAUTHENTICATED_MAX: Final = 512  # Connections still in the handshake.
_UNAUTHENTICATED_SHARE: Final = 4  # They may use at most a quarter of the file descriptors.
INVENTORY_LIMIT_MAX: Final = BLOCK_BYTES // BLOB_ID_BYTES  # A page fits in one DATA frame.
# The idle timeout between requests. A member that lost power never closes its connections, and a
# live member simply reconnects.
IDLE_S_MAX: Final = 300.0


Handler = Callable[[PeerExchange], Awaitable[None]]


class PeerServer:
    """Serves the blob port in one gateway. All gateways of a node share the listening socket."""

    def __init__(
        self,
        files: BlobFiles,
        identity: PeerIdentity,
        *,
        is_named: Callable[[BlobId], bool],
        was_deleted: Callable[[BlobId], bool],
        on_lost: Callable[[BlobId], None],
        slowdown: Slowdown,
        admit: Admit = lambda _: None,
        throttle: Throttle = unthrottled,
        on_sent: Callable[[int], None] = lambda _: None,
        ledger: BufferLedger | None = None,
        held_bytes_max: int = GIB,
        ids: IdSource | None = None,
        clock: Clock | None = None,
    ) -> None:
        """Create the server.

        - ``is_named`` returns whether the local catalog references a blob, and ``was_deleted``
          whether it did so earlier.
        - ``on_lost`` is called when a local replica is missing or was quarantined.
        - ``admit`` returns a reason to reject an authenticated node, such as a removed incarnation,
          or None.
        - ``throttle`` rate-limits the blocks that another member's resync reads, and ``on_sent``
          receives their sizes.
        - ``ledger`` counts the buffered bodies of this gateway. Above ``held_bytes_max``, replicas
          are rejected while the disk is behind.
        """
        self.held_bytes_max = held_bytes_max
        self._ledger = ledger or BufferLedger()
        self._slowdown = slowdown
        self._throttle = throttle
        self._on_sent = on_sent
        self._files = files
        self._identity = identity
        self._is_named = is_named
        self._was_deleted = was_deleted
        self._on_lost = on_lost
        self._corrupt_replicas = CorruptReplicaHandler(files, on_lost)
        self._admit = admit
        self._ids = ids or SystemIds()
        self._seldom = RateLimitedLog(clock or SystemClock())
        self._listening = AsyncExitStack()
        self._tasks: set[asyncio.Task[None]] = set()
        self._unauthenticated: dict[BlobConnection, None] = {}  # Oldest first.
        self._idle: dict[BlobConnection, None] = {}  # Waiting for the next request.
        identity.credentials.on_change(self._close_unadmitted)
        self._routes: list[tuple[str, str, Handler]] = []
        self.add_route("PUT", "/blob/", self._put)
        self.add_route("GET", "/blob/", self._get)
        self.add_route("DELETE", "/blob/", self._delete)
        self.add_route("GET", "/inventory", self._inventory)
        self.add_route("POST", "/pin", self._pin)
        self.add_route("GET", "/ping", self._ping)
        self.add_route("GET", put_channel.ROUTE, self._put_channel)

    def add_route(self, method: str, prefix: str, handler: Handler) -> None:
        """Route the ``method`` requests whose path starts with ``prefix``.

        If several prefixes match, the longest one wins.
        """
        self._routes.append((method, prefix, handler))
        self._routes.sort(key=lambda route: -len(route[1]))

    async def check_replica(self, blob_id: BlobId) -> None:
        """Check a small replica that a batch left out, and report it if it is missing or corrupt.

        Raises: Unavailable if the local catalog cannot be read.
        """
        try:
            (await self._files.open(blob_id, from_disk=True)).close()
        except FileNotFoundError:
            if self._is_named(blob_id):
                self._on_lost(blob_id)
        except Corruption:
            self._corrupt_replicas.report(blob_id)
        except Unavailable:
            return  # This error says nothing about the replica's contents.

    async def start(self, listener: socket.socket, local: socket.socket | None = None) -> None:
        """Serve the TCP ``listener`` and a drive's ``local`` one. The supervisor owns both."""
        loop = asyncio.get_running_loop()
        server = await loop.create_server(self._connected, sock=listener, backlog=LISTEN_BACKLOG)
        self._listening.callback(server.close)
        if local is not None:
            self._listening.enter_context(local)
            acceptor = Listener(local, self._adopt, name="blob", accepts_per_turn=1)
            acceptor.start(loop)
            self._listening.push_async_callback(acceptor.stop)

    async def _adopt(self, sock: socket.socket) -> None:
        try:
            await adopt(sock, self._connected())
        except OSError:
            sock.close()

    async def close(self) -> None:
        """Stop listening and cancel all requests. Incomplete bodies are discarded."""
        await self._listening.aclose()
        await self._corrupt_replicas.close()
        tasks = tuple(self._tasks)
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    def _connected(self) -> PeerStream:
        connection = BlobConnection(
            self._identity.credentials, Role.ACCEPT, self._ledger, slowdown=self._slowdown
        )
        task = asyncio.ensure_future(self._serve(connection))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return connection.stream

    def _close_unadmitted(self) -> None:
        """Close the idle connections that the new credentials exclude.

        A busy connection is closed after its request, so that a key rotation fails no upload.
        """
        for connection in tuple(self._idle):
            if not connection.is_admitted:
                connection.close()

    async def _serve(self, connection: BlobConnection) -> None:
        has_last_frame = False
        try:
            sender = await self._handshake(connection)
            while sender is not None and connection.is_admitted:
                await self._exchange(connection, sender)
            has_last_frame = sender is not None
        except (FrameError, HandshakeFailed) as error:
            remote = connection.remote
            self._seldom.warning(
                "blob.peer.refused", f"{remote} {error}", remote=remote, reason=str(error)
            )
            has_last_frame = True
        except PeerUnreachable, FatalStop:
            pass  # The peer disconnected, or this process is about to exit.
        except Exception:  # noqa: BLE001 - one connection's bug must not stop the server
            log.error("blob.peer.bug", exc_info=True)
        finally:
            if has_last_frame:
                connection.close()  # The peer still gets the response or the refusal.
            else:
                connection.abort()
            connection.discard_input()

    async def _handshake(self, connection: BlobConnection) -> NodeId | None:
        if len(self._tasks) - len(self._unauthenticated) > CONNECTIONS_MAX:
            return None
        most = connection_limit(UNAUTHENTICATED_MAX, share=_UNAUTHENTICATED_SHARE) - 1
        for evicted in choose_evictions(self._unauthenticated, attrgetter("remote"), most=most):
            del self._unauthenticated[evicted]
            evicted.abort()
        self._unauthenticated[connection] = None
        try:
            async with deadline(self._slowdown, PEER_DEAD_S):
                return await receive(connection, self._identity, self._admit, self._ids)
        finally:
            self._unauthenticated.pop(connection, None)

    async def _exchange(self, connection: BlobConnection, sender: NodeId) -> None:
        self._idle[connection] = None
        try:
            async with deadline(self._slowdown, IDLE_S_MAX):
                content = await connection.read_control(Frame.REQUEST)
        finally:
            del self._idle[connection]
        head = decode_request(content)
        exchange = PeerExchange(connection, head, sender)
        handler = self._handler(exchange)
        try:
            if handler is None:
                await exchange.answer(Status.BAD_REQUEST, "no such route")
            else:
                await handler(exchange)
        except DiskFull:
            await _answer_if_open(exchange, Status.NO_SPACE, "disk full")
        except Corruption as error:
            await _answer_if_open(exchange, Status.DAMAGED, str(error))
        except PeerUnreachable:
            raise
        except Unavailable as error:
            await _answer_if_open(exchange, Status.UNAVAILABLE, str(error))
        await exchange.drain_body()
        if exchange.body_left:
            raise FrameError("request body continues too long after the response")

    def _handler(self, exchange: PeerExchange) -> Handler | None:
        for method, prefix, handler in self._routes:
            if method == exchange.method and exchange.path.startswith(prefix):
                return handler
        return None

    # --- routes -----------------------------------------------------------------------------------
    async def _ping(self, exchange: PeerExchange) -> None:
        await exchange.answer(Status.OK)

    async def _put(self, exchange: PeerExchange) -> None:
        blob_id = _blob_id(exchange.path.removeprefix("/blob/"))
        if blob_id is None:
            await exchange.answer(Status.BAD_REQUEST, "not a blob id")
            return
        self._check_memory()
        requested = exchange.query.get("for")
        purpose = next((known for known in Purpose if known == requested), Purpose.UPLOAD)
        claim = Claim(purpose, _number(exchange.query.get("size"), 0))
        exchange.accept()
        async with self._files.create(blob_id, claim=claim) as sink:
            async for data, crc in exchange.body():
                await sink.write(data, crc, self._ledger)
                del data
            stored = await sink.commit()
        crc64 = int.from_bytes(stored.crc64, "big")
        await exchange.answer(Status.OK, size_bytes=stored.size_bytes, crc64=crc64)

    async def _put_channel(self, exchange: PeerExchange) -> None:
        connection = exchange.take_over()
        # The sender repeats its blobs if the channel closes, so a key rotation need not wait.
        self._idle[connection] = None
        try:
            self._close_unadmitted()
            await put_channel.PutReceiver(connection, self._commit_small, self._ledger).serve()
        finally:
            del self._idle[connection]

    def _commit_small(self, blob: SmallBlob) -> asyncio.Future[None]:
        self._check_memory()
        return self._files.commit_small(blob)

    def _check_memory(self) -> None:
        if self._files.is_behind(BACKLOG_S) and self._ledger.held_bytes > self.held_bytes_max:
            raise Unavailable("the disk is behind and upload memory is exhausted")

    async def _get(self, exchange: PeerExchange) -> None:
        blob_id = _blob_id(exchange.path.removeprefix("/blob/"))
        if blob_id is None:
            await exchange.answer(Status.BAD_REQUEST, "not a blob id")
            return
        try:
            await self._send_blob(exchange, blob_id)
        except FileNotFoundError:
            await exchange.answer(Status.NOT_HERE)
            # Without ``any``, peers ask only listed holders, so a missing file is a lost replica.
            if "any" not in exchange.query and self._is_named(blob_id):
                self._on_lost(blob_id)
        except Corruption:
            self._corrupt_replicas.report(blob_id)
            raise

    async def _send_blob(self, exchange: PeerExchange, blob_id: BlobId) -> None:
        start = _number(exchange.query.get("start"), 0)
        is_resync = "copy" in exchange.query
        trims = "trim" in exchange.query
        path = self._files.home.cached_path if exchange.is_local else ""
        if trims and "any" not in exchange.query:
            found = self._files.read_cached(blob_id, start, _number(exchange.query.get("stop"), 0))
            if found is not None:
                await exchange.answer_whole(
                    found.pieces,
                    size_bytes=found.layout.size_bytes,
                    crc64=found.layout.crc64,
                    text=path,
                )
                return
        async with await self._open(
            blob_id, start, exchange.query.get("any"), is_resync=is_resync
        ) as file:
            stop = _number(exchange.query.get("stop"), file.size_bytes)
            if not 0 <= start <= stop <= file.size_bytes:
                await exchange.answer(Status.BAD_REQUEST, "no such range")
                return
            if not trims and start < stop:
                start -= start % BLOCK_BYTES
                stop = min(stop + -stop % BLOCK_BYTES, file.size_bytes)

            async def pieces() -> AsyncGenerator[tuple[Buffer, int]]:
                async with aclosing(file.read(start, stop)) as blocks:
                    index = start // BLOCK_BYTES
                    async for block in blocks:
                        if is_resync:
                            await self._throttle(len(block))
                            self._on_sent(len(block))
                        is_whole = len(block) == block_size(file.size_bytes, index)
                        yield block, file.block_crc(index) if is_whole else crc64nvme(block)
                        index += 1

            crc64 = int.from_bytes(file.crc64, "big")
            async with aclosing(pieces()) as body:
                await exchange.answer_body(body, size_bytes=file.size_bytes, crc64=crc64, text=path)

    async def _open(
        self, blob_id: BlobId, start: int, any_of: str | None, *, is_resync: bool
    ) -> BlobFile:
        if any_of is None:
            return await self._files.open(blob_id, is_direct=is_resync)
        try:
            crc64 = bytes.fromhex(any_of)
        except ValueError as error:
            raise FileNotFoundError("malformed checksum in query") from error
        return await self._files.open_any(blob_id, crc64=crc64, index=max(start, 0) // BLOCK_BYTES)

    async def _delete(self, exchange: PeerExchange) -> None:
        blob_id = _blob_id(exchange.path.removeprefix("/blob/"))
        if blob_id is None:
            await exchange.answer(Status.BAD_REQUEST, "not a blob id")
        elif self._is_named(blob_id):
            await exchange.answer(Status.REFUSED, "the catalog references this blob")
        elif self._was_deleted(blob_id):  # The deletion may not be durable yet.
            await exchange.answer(Status.REFUSED, "garbage collection unlinks this blob")
        elif await self._files.drop(blob_id):
            await exchange.answer(Status.OK)
        else:
            await exchange.answer(Status.REFUSED, "the blob is pinned by a reader")

    async def _inventory(self, exchange: PeerExchange) -> None:
        after = _blob_id(exchange.query.get("after", ""))
        limit = min(_number(exchange.query.get("limit"), INVENTORY_LIMIT_MAX), INVENTORY_LIMIT_MAX)
        comparison = exchange.query.get("comparison", "")
        if limit <= 0 or (after is None and exchange.query.get("after")):
            await exchange.answer(Status.BAD_REQUEST, "malformed inventory query")
            return
        with exchange.reporting_progress(self._files.listed_count):
            page = b"".join(await self._files.inventory(after, limit, comparison=comparison))
        await exchange.answer_body(one_piece(page))

    async def _pin(self, exchange: PeerExchange) -> None:
        exchange.accept()
        joined = bytearray()
        async for data, _ in exchange.body():
            joined += data
            if len(joined) > BLOCK_BYTES:
                raise FrameError("too many pins in one request")
        ids = split_ids(joined)
        await exchange.answer_body(one_piece(b"".join(await self._files.pin(ids))))


async def _answer_if_open(exchange: PeerExchange, status: Status, text: str) -> None:
    """Send an error response, unless a response body has already ended with ABORT."""
    if not exchange.is_answered:
        await exchange.answer(status, text)


async def one_piece(data: bytes) -> AsyncIterator[tuple[Buffer, int]]:
    """Wrap a short body for ``PeerExchange.answer_body``."""
    if data:
        yield data, crc64nvme(data)


async def receive_ids(exchange: PeerExchange, count_max: int) -> bytearray | None:
    """Read a request body of at most ``count_max`` blob ids.

    A longer body gets an error response, and the result is None.
    """
    exchange.accept()
    received = bytearray()
    async for piece, _ in exchange.body():
        received += piece
        if len(received) > count_max * BLOB_ID_BYTES:
            await exchange.answer(Status.BAD_REQUEST, "too many ids")
            return None
    return received


def split_ids(joined: bytes | bytearray) -> list[BlobId]:
    """Split concatenated blob ids. Raises: FrameError."""
    if len(joined) % BLOB_ID_BYTES:
        raise FrameError("malformed list of blob ids")
    data = bytes(joined)
    return [
        BlobId(data[start : start + BLOB_ID_BYTES]) for start in range(0, len(data), BLOB_ID_BYTES)
    ]


def _blob_id(text: str) -> BlobId | None:
    if len(text) != 2 * BLOB_ID_BYTES:
        return None
    try:
        return BlobId(bytes.fromhex(text))
    except ValueError:
        return None


def _number(text: str | None, default: int) -> int:
    """Parse a decimal query value. Invalid text gives -1, which no route accepts."""
    if text is None:
        return default
    return int(text) if text.isdecimal() and text.isascii() and len(text) < 20 else -1
