"""The client of other members' blob ports, with connection pooling and health probes.

A connection carries one request at a time. Parallel dials to one peer are limited, so that TLS
handshakes meet their deadline. A request whose pooled connection turns out to be closed is
repeated.
"""

import asyncio
import socket
from collections import Counter, defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Final

from msgspec import Struct

from sos.base.checksum import combine_crc64nvme, crc64nvme
from sos.base.free_space import UPLOAD, Claim
from sos.base.limits import (
    BLOB_DURABLE_S_MAX,
    BLOCK_BYTES,
    PEER_BODY_IDLE_S_MAX,
    PEER_CONNECT_S_MAX,
    PEER_DEAD_S,
    PEER_PING_S,
)
from sos.base.timing.clock import IdSource, SystemIds
from sos.base.timing.slowdown import Slowdown
from sos.blob.rpc import put_channel
from sos.blob.rpc.body import IncomingBody
from sos.blob.rpc.connection import BlobConnection, Buffer, deadline
from sos.blob.rpc.errors import Damaged, NotHere, PeerFull, PeerRefused, PeerUnreachable
from sos.blob.rpc.handshake import PeerAddress, PeerIdentity, greet
from sos.blob.rpc.messages import (
    AnswerHead,
    Frame,
    Outcome,
    RequestHead,
    Status,
    decode_answer,
    encode_end,
    encode_request,
)
from sos.blob.rpc.server import split_ids
from sos.blob.store.batch import SmallBlob
from sos.blob.store.buffer_ledger import UNCOUNTED, BufferLedger
from sos.blob.store.writer import StoredBlob
from sos.catalog.schema.model import BlobId, NodeId
from sos.net.listener import adopt
from sos.net.resolver import Resolver
from sos.peer.dialer import connect, dial
from sos.peer.frames import FrameError
from sos.peer.refusals import HandshakeFailed
from sos.peer.stream import PeerStream, Role

_LISTING_S_MAX: Final = 120.0  # How long a peer may take to list one more of its directories.
# The pool size per peer. Calls beyond it open a new connection each time.
IDLE_CONNECTIONS_MAX: Final = 32
# Concurrent dials per peer. TLS handshakes take CPU time, so in an unlimited burst they would all
# miss their deadline, and a healthy peer would count as down.
_DIALS_MAX: Final = 8

IDLE_S_MAX: Final = 60.0  # Connections opened for a burst are closed after this idle time.


class _Wait(Struct, frozen=True):
    """How a call waits for its response. See ``PeerClient.call``."""

    stall_s: float
    on_progress: Callable[[], object] = lambda: None


class PeerAnswer:
    """A peer's response: the head, and a streamed body."""

    def __init__(self, connection: BlobConnection, head: AnswerHead) -> None:
        self._body = IncomingBody(connection, expected=head.has_body, voidable=True)
        self.head = head
        self.is_local = connection.stream.is_local

    @property
    def is_complete(self) -> bool:
        return self._body.is_complete

    def body(self) -> AsyncGenerator[tuple[memoryview, int]]:
        """Yield each verified piece with its CRC64NVME, up to the END frame.

        Raises: Damaged (the peer found its replica corrupt in mid-body), PeerUnreachable.
        """
        return self._body.pieces()


class PutStream:
    """An upload of one replica to a peer."""

    def __init__(self, connection: BlobConnection, blob_id: BlobId) -> None:
        self._connection = connection
        self._blob_id = blob_id
        self._size_bytes = 0
        self._crc64 = 0
        self.is_ended = False

    @property
    def unsent_bytes(self) -> int:
        """Bytes that ``write`` accepted and that the socket has not taken yet."""
        return self._connection.unsent_bytes

    async def write(
        self, data: Buffer, crc: int | None = None, ledger: BufferLedger = UNCOUNTED
    ) -> None:
        """Send the next piece, of at most 1 MiB. Raises: PeerUnreachable, PeerFull, PeerRefused.

        The socket has sent or copied ``data`` on return, so nothing stays in ``ledger``.
        """
        if crc is None:
            crc = crc64nvme(data)
        if self._connection.has_frame:  # A response before the end of the body is a rejection.
            await self.commit()
        self._crc64 = combine_crc64nvme(self._crc64, crc, len(data)) if self._size_bytes else crc
        self._size_bytes += len(data)
        try:
            await self._connection.write_data(data, crc)
        except PeerUnreachable:
            if self._connection.has_frame:  # The peer closed the connection after a rejection.
                _raise_for(await _read_answer(self._connection))
            raise

    async def commit(self) -> StoredBlob:
        """End the body, and wait until the peer has stored it durably.

        Raises: PeerUnreachable, PeerFull, PeerRefused.
        """
        self._connection.write_control(Frame.END, encode_end(self._size_bytes, self._crc64))
        async with deadline(self._connection.slowdown, BLOB_DURABLE_S_MAX):
            head = await _read_answer(self._connection)
        self.is_ended = True
        _raise_for(head)
        return StoredBlob(
            blob_id=self._blob_id,
            size_bytes=head.size_bytes,
            crc64=head.crc64.to_bytes(8, "big"),
        )


class PeerClient:
    """Makes all of a gateway's calls to its peers."""

    def __init__(
        self,
        identity: PeerIdentity,
        *,
        slowdown: Slowdown,
        ids: IdSource | None = None,
        belongs: Callable[[NodeId], bool] = lambda _: True,
    ) -> None:
        """``belongs`` returns whether a node is still a member or learner.

        Probing stops for any other node.
        """
        self._identity = identity
        self.slowdown: Final = slowdown
        self._belongs = belongs
        self._ids = ids or SystemIds()
        # Idle connections with the time of their release. The most recent one is reused first.
        self._idle: dict[NodeId, list[tuple[float, BlobConnection]]] = {}
        self._probes: dict[NodeId, asyncio.Task[None]] = {}
        self._down: set[NodeId] = set()
        self._probed: dict[NodeId, PeerAddress] = {}
        self._resolvers: dict[str, Resolver] = {}  # Keyed by address.
        self._dial_slots: defaultdict[NodeId, asyncio.Semaphore] = defaultdict(
            partial(asyncio.Semaphore, _DIALS_MAX)
        )
        self._failed_dials: Counter[NodeId] = Counter()
        self._channels: dict[NodeId, put_channel.PutSender] = {}
        identity.credentials.on_change(self._close_unusable_pools)
        identity.credentials.on_change(self._close_channels)

    # --- health -----------------------------------------------------------------------------------
    def is_suspect(self, node: NodeId) -> bool:
        """Return whether ``node`` was late or silent and has not answered a probe since.

        Writes do not wait for a suspect node.
        """
        return node in self._probes

    def is_down(self, peer: PeerAddress) -> bool:
        """Return whether ``peer`` is unreachable. Writes then skip it entirely."""
        if peer.node not in self._down:
            return False
        if self._probed[peer.node].address == peer.address:
            return True
        self._probed[peer.node] = peer  # The member has moved, and only its old address failed.
        self._down.discard(peer.node)
        return False

    def suspect(self, peer: PeerAddress, *, down: bool = False) -> None:
        """Mark ``peer`` as late, or with ``down`` as unreachable, until it answers a probe."""
        if down:
            self._down.add(peer.node)
            if (channel := self._channels.get(peer.node)) is not None:
                channel.close_if_idle()
            self._forget_connections(peer.node)
        if peer.node not in self._probes:
            self._probed[peer.node] = peer
            task = asyncio.ensure_future(self._probe(peer.node))
            self._probes[peer.node] = task
            task.add_done_callback(lambda _: self._clear(peer.node))

    def _clear(self, node: NodeId) -> None:
        self._probes.pop(node, None)
        self._probed.pop(node, None)
        self._down.discard(node)

    async def _probe(self, node: NodeId) -> None:
        while True:
            try:
                await self.ping(self._probed[node])
            except PeerUnreachable, PeerRefused:
                if not self._belongs(node):
                    return
                await asyncio.sleep(PEER_PING_S)
            else:
                return

    # --- calls ------------------------------------------------------------------------------------
    async def ping(self, peer: PeerAddress) -> None:
        """Check that ``peer`` responds. Raises: PeerUnreachable, PeerRefused."""
        async with self.call(peer, "GET", "/ping"):
            pass

    async def try_out(self, peer: PeerAddress) -> None:
        """Ping a node that may never become a member, without probing it afterwards."""
        try:
            await self.ping(peer)
        finally:
            if peer.node in self._probes:
                self._probes[peer.node].cancel()

    async def drop(self, peer: PeerAddress, blob_id: BlobId) -> None:
        """Ask ``peer`` to delete a replica.

        Raises: PeerRefused (the blob is referenced or pinned there), PeerUnreachable.
        """
        async with self.call(peer, "DELETE", f"/blob/{blob_id.hex()}"):
            pass

    async def inventory(
        self, peer: PeerAddress, after: BlobId | None, limit: int, *, comparison: str
    ) -> list[BlobId]:
        """Return a page of the ids that ``peer`` holds, in ascending order.

        No page comes from a directory scan older than the first request with the same
        ``comparison`` token. Raises: PeerUnreachable, PeerRefused.
        """
        query = f"after={after.hex()}&" if after is not None else ""
        # A peer of 0.9.0 reports its progress only on request.
        target = f"/inventory?{query}limit={limit}&comparison={comparison}&progress=1"
        async with self.call(peer, "GET", target, answer_s_max=_LISTING_S_MAX) as answer:
            return split_ids(await _collect(answer))

    async def pin(self, peer: PeerAddress, blob_ids: Sequence[BlobId]) -> list[BlobId]:
        """Pin blobs at ``peer`` for 30 s, and return those that it has.

        Raises: PeerUnreachable, PeerRefused.
        """
        joined = b"".join(blob_ids)
        async with self.call(peer, "POST", "/pin", body=joined) as answer:
            return split_ids(await _collect(answer))

    def get(
        self,
        peer: PeerAddress,
        blob_id: BlobId,
        start: int,
        stop: int,
        *,
        is_resync: bool = False,
        any_of: bytes | None = None,
    ) -> AbstractAsyncContextManager[PeerAnswer]:
        """Request ``[start, stop)`` of ``blob_id``.

        ``is_resync`` marks a resync read, which the peer rate-limits and answers with whole blocks.
        ``any_of`` is the checksum of the whole blob, and allows the peer to serve intact blocks
        from a quarantined replica.

        Raises: NotHere, Damaged, PeerUnreachable, PeerRefused.
        """
        target = (
            f"/blob/{blob_id.hex()}?start={start}&stop={stop}&{'copy' if is_resync else 'trim'}=1"
        )
        if any_of is not None:
            target += f"&any={any_of.hex()}"
        return self.call(peer, "GET", target)

    @asynccontextmanager
    async def put(
        self, peer: PeerAddress, blob_id: BlobId, claim: Claim = UPLOAD
    ) -> AsyncIterator[PutStream]:
        """Stream a replica to ``peer``. Leaving the block without ``commit`` discards it.

        Raises: PeerUnreachable, PeerFull, PeerRefused.
        """
        query = "" if claim == UPLOAD else f"?for={claim.purpose}&size={claim.size_bytes}"
        head = RequestHead(method="PUT", target=f"/blob/{blob_id.hex()}{query}", has_body=True)
        async with self._lease(peer, head, _Wait(PEER_DEAD_S)) as (connection, answer):
            if answer.status is not Status.ACCEPTED:
                _raise_for(answer)
                raise FrameError("response before the request body was sent")
            stream = PutStream(connection, blob_id)
            yield stream
            if not stream.is_ended:
                connection.abort()

    async def put_small(self, peer: PeerAddress, blob: SmallBlob) -> None:
        """Store ``blob`` durably at ``peer``, through the put channel that all writes share.

        The blob is streamed instead if the channel breaks.
        Raises: PeerUnreachable, PeerFull, PeerRefused, Damaged.
        """
        if (outcome := await self._channel(peer).put(blob)) is not None:
            _raise_for(outcome)
            return
        data = memoryview(blob.data)
        async with (
            self.put(peer, blob.blob_id) as stream,
            deadline(self.slowdown, BLOB_DURABLE_S_MAX),
        ):
            for start in range(0, len(data), BLOCK_BYTES):
                await stream.write(data[start : start + BLOCK_BYTES])
            stored = await stream.commit()
        if stored != blob.as_stored():
            raise Damaged("the peer stored other bytes than were sent")

    @asynccontextmanager
    async def call(
        self,
        peer: PeerAddress,
        method: str,
        target: str,
        *,
        body: Buffer | None = None,
        answer_s_max: float = PEER_DEAD_S,
        on_progress: Callable[[], object] = lambda: None,
    ) -> AsyncIterator[PeerAnswer]:
        """Send one request with a ``body`` of at most 1 MiB, and yield the successful response.

        Each PROCESSING response starts ``answer_s_max`` again, and calls ``on_progress``.
        The caller reads the response body. Raises: NotHere, Damaged, PeerUnreachable, PeerRefused,
        PeerFull.
        """
        head = RequestHead(method=method, target=target, has_body=body is not None)
        async with self._lease(peer, head, _Wait(answer_s_max, on_progress)) as (connection, first):
            if first.status is Status.ACCEPTED and body is not None:
                crc = crc64nvme(body)
                await connection.write_data(body, crc)
                connection.write_control(Frame.END, encode_end(len(body), crc))
                async with deadline(self.slowdown, PEER_BODY_IDLE_S_MAX):
                    first = await _read_answer(connection)
            _raise_for(first)
            answer = PeerAnswer(connection, first)
            try:
                yield answer
            finally:
                if not answer.is_complete:
                    connection.abort()  # The caller abandoned the body.

    async def upgrade(self, peer: PeerAddress, target: str) -> PeerStream:
        """Open a TLS connection that switches to the protocol of the route ``target``.

        The caller owns the stream. A failure does not mark the peer as down.
        Raises: PeerUnreachable, PeerRefused.
        """
        if not self._identity.credentials.is_tls_enabled:
            raise PeerRefused(f"{target} requires TLS")
        head = RequestHead(method="GET", target=target, has_body=False)
        try:
            connection = await self._dial(peer)
            answer = await _ask(connection, head, _Wait(PEER_DEAD_S))
        except FrameError as error:
            raise PeerUnreachable(f"{peer.node}: {error}") from error
        if answer.status is not Status.OK or not connection.stream.is_tls:
            connection.abort()
            raise PeerRefused(f"{peer.node} does not serve {target}: {answer.text}")
        return connection.stream

    # --- connections ------------------------------------------------------------------------------
    def _channel(self, peer: PeerAddress) -> put_channel.PutSender:
        channel = self._channels.get(peer.node)
        if channel is None or channel.is_closed:
            channel = self._channels[peer.node] = put_channel.PutSender(
                partial(self._open_channel, peer),
                partial(self.suspect, peer, down=True),
                slowdown=self.slowdown,
            )
        return channel

    async def _open_channel(self, peer: PeerAddress) -> BlobConnection:
        head = RequestHead(method="GET", target=put_channel.ROUTE, has_body=False)
        try:
            connection, answer = await self._begin(peer, head, _Wait(PEER_DEAD_S))
        except FrameError as error:
            raise PeerUnreachable(f"{peer.node}: {error}") from error
        if answer.status is not Status.OK:
            connection.abort()
            raise PeerRefused(f"{peer.node} does not serve {put_channel.ROUTE}: {answer.text}")
        return connection

    def _close_channels(self) -> None:
        for channel in self._channels.values():
            channel.close()

    @asynccontextmanager
    async def _lease(
        self, peer: PeerAddress, head: RequestHead, wait: _Wait
    ) -> AsyncIterator[tuple[BlobConnection, AnswerHead]]:
        """Send ``head``, and yield the connection with the first response.

        The connection returns to the pool if the exchange ends cleanly.
        """
        try:
            connection, answer = await self._begin(peer, head, wait)
        except FrameError as error:
            raise PeerUnreachable(f"{peer.node}: {error}") from error
        is_good = False
        try:
            yield connection, answer
            is_good = True
        except NotHere, PeerRefused, PeerFull:
            is_good = True  # An error response leaves the connection usable.
            raise
        except FrameError as error:
            raise PeerUnreachable(f"{peer.node}: {error}") from error
        finally:
            if is_good:
                self._keep(peer.node, connection)
            else:
                connection.abort()

    async def _begin(
        self, peer: PeerAddress, head: RequestHead, wait: _Wait
    ) -> tuple[BlobConnection, AnswerHead]:
        """Send ``head`` on a pooled connection, or on a new one if the pooled one is dead.

        All requests are idempotent, so resending is safe.
        """
        while (pooled := self._pooled(peer.node)) is not None:
            try:
                return pooled, await _ask(pooled, head, wait)
            except PeerUnreachable as error:
                if isinstance(error.__cause__, TimeoutError):
                    self.suspect(peer, down=True)
                    raise
                self._forget_connections(peer.node)
        self._close_unusable_pools()
        while True:
            credentials = self._identity.credentials.state
            try:
                connection = await self._connect(peer)
                return connection, await _ask(connection, head, wait)
            except (PeerUnreachable, PeerRefused) as error:
                if credentials is not self._identity.credentials.state:
                    continue  # A rotation may have retired the key of this attempt.
                if isinstance(error, PeerUnreachable):
                    self.suspect(peer, down=True)
                raise

    async def _connect(self, peer: PeerAddress) -> BlobConnection:
        """Wait for a slot and dial. Waiting calls fail as soon as an earlier dial has failed."""
        failed_before = self._failed_dials[peer.node]
        async with self._dial_slots[peer.node]:
            if self._failed_dials[peer.node] != failed_before:
                raise PeerUnreachable(f"{peer.node} at {peer.address}: an earlier dial failed")
            try:
                return await self._dial(peer)
            except PeerUnreachable:
                self._failed_dials[peer.node] += 1
                raise

    async def _dial(self, peer: PeerAddress) -> BlobConnection:
        try:
            return await dial(
                partial(self._new_socket, peer.address),
                self._identity.credentials,
                partial(self._handshake, peer.node),
            )
        except HandshakeFailed as error:
            raise PeerRefused(f"{peer.node}: {error}") from error
        except (OSError, PeerUnreachable) as error:
            raise PeerUnreachable(f"{peer.node} at {peer.address}: {error}") from error

    async def _new_socket(self, address: str) -> socket.socket:
        if not address:  # The formation record of a restored cluster has no addresses.
            raise ConnectionError("its address is not known yet")
        if address not in self._resolvers:
            host, _, port = address.rpartition(":")
            self._resolvers[address] = Resolver(host.strip("[]"), int(port))
        async with deadline(self.slowdown, PEER_CONNECT_S_MAX):
            return await connect(self._resolvers[address], self._identity.credentials.local_ports)

    async def _handshake(self, node: NodeId, sock: socket.socket, role: Role) -> BlobConnection:
        connection = BlobConnection(self._identity.credentials, role, slowdown=self.slowdown)
        try:
            await adopt(sock, connection.stream)
        except OSError:
            sock.close()
            raise
        try:
            async with deadline(self.slowdown, PEER_DEAD_S):
                await greet(connection, self._identity, node, self._ids)
        except BaseException:
            connection.abort()
            raise
        return connection

    def _pooled(self, node: NodeId) -> BlobConnection | None:
        idle = self._idle.get(node, [])
        while idle:
            _, connection = idle.pop()
            if connection.is_usable:
                return connection
            connection.abort()
        return None

    def _keep(self, node: NodeId, connection: BlobConnection) -> None:
        idle = self._idle.setdefault(node, [])
        now = asyncio.get_running_loop().time()
        if connection.is_usable and len(idle) < IDLE_CONNECTIONS_MAX:
            idle.append((now, connection))
        else:
            connection.abort()
        while idle and now - idle[0][0] > IDLE_S_MAX:
            idle.pop(0)[1].abort()

    def _forget_connections(self, node: NodeId) -> None:
        for _, connection in self._idle.pop(node, []):
            connection.abort()

    def _close_unusable_pools(self) -> None:
        """Release the pools of removed nodes, and all pools after the credentials changed."""
        for node, idle in tuple(self._idle.items()):
            if not any(connection.is_usable for _, connection in idle):
                self._forget_connections(node)

    async def close(self) -> None:
        """Stop the probes, and close the put channels and idle connections."""
        for channel in self._channels.values():
            channel.close(PeerUnreachable("this node is stopping"))
        for probe in self._probes.values():
            probe.cancel()
        if tasks := [
            *self._probes.values(),
            *(channel.task for channel in self._channels.values()),
        ]:
            await asyncio.wait(tasks)
        for node in tuple(self._idle):
            self._forget_connections(node)


async def _ask(connection: BlobConnection, head: RequestHead, wait: _Wait) -> AnswerHead:
    """Send ``head`` and return the first response. Errors and cancellation close the connection."""
    connection.write_control(Frame.REQUEST, encode_request(head))
    try:
        while True:
            async with deadline(connection.slowdown, wait.stall_s):
                answer = await _read_answer(connection)
            if answer.status is not Status.PROCESSING:
                return answer
            wait.on_progress()
    except BaseException:
        connection.abort()
        raise


async def _read_answer(connection: BlobConnection) -> AnswerHead:
    content = await connection.read_control(Frame.ANSWER)
    return decode_answer(content)


async def _collect(answer: PeerAnswer) -> bytes:
    return b"".join([bytes(data) async for data, _ in answer.body()])


def _raise_for(head: AnswerHead | Outcome) -> None:
    match head.status:
        case Status.OK:
            return
        case Status.NOT_HERE:
            raise NotHere("the peer does not hold this blob")
        case Status.DAMAGED:
            raise Damaged(head.text)
        case Status.NO_SPACE:
            raise PeerFull(head.text)
        case _:
            raise PeerRefused(head.text or head.status.name)
