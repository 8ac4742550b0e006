"""Calls to the blob ports of other members: pooled connections, and a probe for members that went silent."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

from sos.base.checksum import combine_crc64nvme, crc64nvme
from sos.base.clock import IdSource, SystemIds
from sos.base.limits import (
    BLOB_DURABLE_S_MAX,
    PEER_BODY_IDLE_S_MAX,
    PEER_CONNECT_S_MAX,
    PEER_DEAD_S,
    PEER_PING_S,
)
from sos.blob.rpc.body import IncomingBody
from sos.blob.rpc.connection import Buffer, Connection, deadline
from sos.blob.rpc.errors import Damaged, NotHere, PeerFull, PeerRefused, PeerUnreachable
from sos.blob.rpc.handshake import PeerAddress, PeerIdentity, greet
from sos.blob.rpc.messages import (
    AnswerHead,
    Frame,
    RequestHead,
    Status,
    WireError,
    decode_answer,
    encode_end,
    encode_request,
)
from sos.blob.rpc.server import split_ids
from sos.blob.store.writer import StoredBlob
from sos.catalog.schema.model import BlobId, NodeId
from sos.net.resolver import Resolver

SCAN_S_MAX: Final = 120.0  # a peer reads the names of all its blobs
# Per peer; more concurrent uploads than that open their own each time.
IDLE_CONNECTIONS_MAX: Final = 32

IDLE_S_MAX: Final = 60.0  # what a rare moment of many calls opened is not kept for ever


class PeerAnswer:
    """The answer to a call: its head, and its body as it arrives."""

    def __init__(self, connection: Connection, head: AnswerHead) -> None:
        self._body = IncomingBody(connection, expected=head.has_body, voidable=True)
        self.head = head

    @property
    def is_complete(self) -> bool:
        return self._body.is_complete

    def body(self) -> AsyncGenerator[tuple[memoryview, int], None]:
        """Pieces with their CRC64NVME, each found right, to the authentic end.

        Raises: Damaged (the peer found its copy bad in mid-body), PeerUnreachable.
        """
        return self._body.pieces()


class PutStream:
    """A blob on its way to a peer."""

    def __init__(self, connection: Connection, blob_id: BlobId) -> None:
        self._connection = connection
        self._blob_id = blob_id
        self._size_bytes = 0
        self._crc64 = 0
        self.is_ended = False

    @property
    def unsent_bytes(self) -> int:
        """What ``write`` took and the socket has not."""
        return self._connection.unsent_bytes

    async def write(self, data: Buffer, crc: int | None = None) -> None:
        """Send the next piece, at most 1 MiB. Raises: PeerUnreachable, PeerFull, PeerRefused."""
        if crc is None:
            crc = crc64nvme(data)
        if self._connection.has_frame:  # an answer before the end is a refusal
            await self.commit()
        self._crc64 = combine_crc64nvme(self._crc64, crc, len(data)) if self._size_bytes else crc
        self._size_bytes += len(data)
        await self._connection.write_data(data, crc)

    async def commit(self) -> StoredBlob:
        """End the body and wait until the peer holds it durably. Raises: PeerUnreachable, PeerFull, PeerRefused."""
        self._connection.write_sealed(Frame.END, encode_end(self._size_bytes, self._crc64))
        async with deadline(BLOB_DURABLE_S_MAX):
            head = await _read_answer(self._connection)
        self.is_ended = True
        _raise_for(head)
        return StoredBlob(
            blob_id=self._blob_id,
            size_bytes=head.size_bytes,
            crc64=head.crc64.to_bytes(8, "big"),
        )


class PeerClient:
    """All calls of one process to its peers."""

    def __init__(
        self,
        identity: PeerIdentity,
        *,
        ids: IdSource | None = None,
        belongs: Callable[[NodeId], bool] = lambda _: True,
    ) -> None:
        """``belongs``: whether a node is still a member or a learner; no other is probed again."""
        self._identity = identity
        self._belongs = belongs
        self._ids = ids or SystemIds()
        # The last used is used next; with the moment at which each was given back.
        self._idle: dict[NodeId, list[tuple[float, Connection]]] = {}
        self._probes: dict[NodeId, asyncio.Task[None]] = {}
        self._down: set[NodeId] = set()
        self._probed: dict[NodeId, PeerAddress] = {}
        self._resolvers: dict[str, Resolver] = {}  # by address

    # --- health -----------------------------------------------------------------------------------
    def is_suspect(self, node: NodeId) -> bool:
        """Whether ``node`` was late or silent and has not answered a probe since: nobody waits for it."""
        return node in self._probes

    def is_down(self, peer: PeerAddress) -> bool:
        """Whether ``peer`` could not be reached at all: nothing is sent to it either."""
        if peer.node not in self._down:
            return False
        self._probed[peer.node] = peer  # a member that moved never answers where it was
        return True

    def suspect(self, peer: PeerAddress, *, down: bool = False) -> None:
        """``peer`` was late, or cannot be reached; a probe finds out when that is over."""
        if down:
            self._down.add(peer.node)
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
            except (PeerUnreachable, PeerRefused):
                if not self._belongs(node):
                    return
                await asyncio.sleep(PEER_PING_S)
            else:
                return

    # --- calls ------------------------------------------------------------------------------------
    async def ping(self, peer: PeerAddress) -> None:
        """Raises: PeerUnreachable, PeerRefused."""
        async with self.call(peer, "GET", "/ping"):
            pass

    async def try_out(self, peer: PeerAddress) -> None:
        """As ``ping``, of a node that may never become a member: no probe goes on after it."""
        try:
            await self.ping(peer)
        finally:
            if peer.node in self._probes:
                self._probes[peer.node].cancel()

    async def drop(self, peer: PeerAddress, blob_id: BlobId) -> None:
        """Have ``peer`` unlink a blob. Raises: PeerRefused (its catalog names it, or a pin), PeerUnreachable."""
        async with self.call(peer, "DELETE", f"/blob/{blob_id.hex()}"):
            pass

    async def inventory(
        self, peer: PeerAddress, after: BlobId | None, limit: int, *, comparison: str
    ) -> list[BlobId]:
        """A page of the ids that ``peer`` holds, ascending, none older than the first page of ``comparison``.

        Raises: PeerUnreachable, PeerRefused.
        """
        query = f"after={after.hex()}&" if after is not None else ""
        target = f"/inventory?{query}limit={limit}&comparison={comparison}"
        async with self.call(peer, "GET", target, answer_s_max=SCAN_S_MAX) as answer:
            return split_ids(await _collect(answer))

    async def pin(self, peer: PeerAddress, blob_ids: Sequence[BlobId]) -> list[BlobId]:
        """Have ``peer`` keep these blobs for 30 s; returns those it has. Raises: PeerUnreachable, PeerRefused."""
        joined = b"".join(blob_ids)
        async with self.call(peer, "POST", "/pin", body=joined) as answer:
            return split_ids(await _collect(answer))

    @asynccontextmanager
    async def get(
        self,
        peer: PeerAddress,
        blob_id: BlobId,
        start: int,
        stop: int,
        *,
        is_copy: bool = False,
        any_of: bytes | None = None,
    ) -> AsyncIterator[PeerAnswer]:
        """The whole blocks of ``blob_id`` that cover ``[start, stop)``, from ``peer``.

        ``is_copy``: nobody waits for them; the peer's own clients come first. ``any_of``: also from a bad copy, as far as
        its blocks are sound; the checksum of the whole.

        Raises: NotHere, Damaged, PeerUnreachable, PeerRefused.
        """
        target = f"/blob/{blob_id.hex()}?start={start}&stop={stop}{'&copy=1' if is_copy else ''}"
        if any_of is not None:
            target += f"&any={any_of.hex()}"
        async with self.call(peer, "GET", target) as answer:
            yield answer

    @asynccontextmanager
    async def put(self, peer: PeerAddress, blob_id: BlobId) -> AsyncIterator[PutStream]:
        """Stream a blob to ``peer``; leaving without ``commit`` leaves nothing there.

        Raises: PeerUnreachable, PeerFull, PeerRefused.
        """
        head = RequestHead(method="PUT", target=f"/blob/{blob_id.hex()}", has_body=True)
        async with self._lease(peer, head, PEER_DEAD_S) as (connection, answer):
            if answer.status is not Status.ACCEPTED:
                _raise_for(answer)
                raise WireError("an answer without the body")
            stream = PutStream(connection, blob_id)
            yield stream
            if not stream.is_ended:
                connection.abort()

    @asynccontextmanager
    async def call(
        self,
        peer: PeerAddress,
        method: str,
        target: str,
        *,
        body: Buffer | None = None,
        answer_s_max: float = PEER_DEAD_S,
    ) -> AsyncIterator[PeerAnswer]:
        """One request; the answer is OK, its body is read by the caller. ``body``: at most 1 MiB.

        Raises: NotHere, Damaged, PeerUnreachable, PeerRefused, PeerFull.
        """
        head = RequestHead(method=method, target=target, has_body=body is not None)
        async with self._lease(peer, head, answer_s_max) as (connection, first):
            if first.status is Status.ACCEPTED and body is not None:
                crc = crc64nvme(body)
                await connection.write_data(body, crc)
                connection.write_sealed(Frame.END, encode_end(len(body), crc))
                async with deadline(PEER_BODY_IDLE_S_MAX):
                    first = await _read_answer(connection)
            _raise_for(first)
            answer = PeerAnswer(connection, first)
            try:
                yield answer
            finally:
                if not answer.is_complete:
                    connection.abort()  # the caller wants no more of it

    # --- connections ------------------------------------------------------------------------------
    @asynccontextmanager
    async def _lease(
        self, peer: PeerAddress, head: RequestHead, answer_s_max: float
    ) -> AsyncIterator[tuple[Connection, AnswerHead]]:
        """A connection for one exchange, with the first answer to ``head``. It is kept for the next one if all went well."""
        try:
            connection, answer = await self._begin(peer, head, answer_s_max)
        except WireError as error:
            raise PeerUnreachable(f"{peer.node}: {error}") from error
        is_good = False
        try:
            yield connection, answer
            is_good = True
        except (NotHere, PeerRefused, PeerFull):
            is_good = True  # an answer like any other
            raise
        except WireError as error:
            raise PeerUnreachable(f"{peer.node}: {error}") from error
        finally:
            # An older release waits for a body that it did not accept, and takes the next request for its end.
            if is_good and (answer.status is Status.ACCEPTED or not head.has_body):
                self._keep(peer.node, connection)
            else:
                connection.abort()

    async def _begin(
        self, peer: PeerAddress, head: RequestHead, answer_s_max: float
    ) -> tuple[Connection, AnswerHead]:
        """Send ``head``, on a pooled connection first: its other end may be gone, then on a new one. All requests may be repeated."""
        while (pooled := self._pooled(peer.node)) is not None:
            try:
                return pooled, await _ask(pooled, head, answer_s_max)
            except PeerUnreachable as error:
                if isinstance(error.__cause__, TimeoutError):
                    self.suspect(peer, down=True)
                    raise
                self._forget_connections(peer.node)
        self._forget_closed()
        connection = await self._connect(peer)
        try:
            return connection, await _ask(connection, head, answer_s_max)
        except PeerUnreachable:
            self.suspect(peer, down=True)
            raise

    async def _connect(self, peer: PeerAddress) -> Connection:
        try:
            async with deadline(PEER_CONNECT_S_MAX):
                connection = await self._dial(peer.address)
        except (OSError, PeerUnreachable) as error:
            self.suspect(peer, down=True)
            raise PeerUnreachable(f"{peer.node} at {peer.address}: {error}") from error
        try:
            async with deadline(PEER_DEAD_S):
                await greet(connection, self._identity, peer.node, self._ids)
        except BaseException as error:
            connection.abort()
            if isinstance(error, PeerUnreachable):
                self.suspect(peer, down=True)
            raise
        return connection

    async def _dial(self, address: str) -> Connection:
        """At the first of the host's addresses that takes it. Raises: OSError."""
        if address not in self._resolvers:
            host, _, port = address.rpartition(":")
            self._resolvers[address] = Resolver(host.strip("[]"), int(port))
        loop = asyncio.get_running_loop()
        resolver = self._resolvers[address]
        *others, (_, last) = await resolver.addresses(loop)
        for _, other in others:
            with suppress(OSError):
                async with asyncio.timeout(PEER_CONNECT_S_MAX / 2 / len(others)):
                    return (await loop.create_connection(Connection, *other))[1]
            resolver.put_last(other)
        return (await loop.create_connection(Connection, *last))[1]

    def _pooled(self, node: NodeId) -> Connection | None:
        idle = self._idle.get(node, [])
        while idle:
            _, connection = idle.pop()
            if connection.is_usable:
                return connection
            connection.abort()
        return None

    def _keep(self, node: NodeId, connection: Connection) -> None:
        idle, now = self._idle.setdefault(node, []), asyncio.get_running_loop().time()
        if connection.is_usable and len(idle) < IDLE_CONNECTIONS_MAX:
            idle.append((now, connection))
        else:
            connection.abort()
        while idle and now - idle[0][0] > IDLE_S_MAX:
            idle.pop(0)[1].abort()

    def _forget_connections(self, node: NodeId) -> None:
        for _, connection in self._idle.pop(node, []):
            connection.abort()

    def _forget_closed(self) -> None:
        """A node that has left is never called again, and the connections that it closed still have their buffers."""
        for node, idle in tuple(self._idle.items()):
            if not any(connection.is_usable for _, connection in idle):
                self._forget_connections(node)

    async def close(self) -> None:
        """End probes and close idle connections."""
        probes = tuple(self._probes.values())
        for probe in probes:
            probe.cancel()
        if probes:
            await asyncio.wait(probes)
        for node in tuple(self._idle):
            self._forget_connections(node)


async def _ask(connection: Connection, head: RequestHead, answer_s_max: float) -> AnswerHead:
    """The first answer; without one, also when this is cancelled, the connection is closed."""
    connection.write_sealed(Frame.REQUEST, encode_request(head))
    try:
        async with deadline(answer_s_max):
            return await _read_answer(connection)
    except BaseException:
        connection.abort()
        raise


async def _read_answer(connection: Connection) -> AnswerHead:
    _, content = await connection.read_sealed(Frame.ANSWER)
    return decode_answer(content)


async def _collect(answer: PeerAnswer) -> bytes:
    return b"".join([bytes(data) async for data, _ in answer.body()])


def _raise_for(head: AnswerHead) -> None:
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
