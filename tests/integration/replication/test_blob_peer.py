"""Blob replication and reads between nodes, over real sockets."""

import asyncio
import ctypes
import errno
import fcntl
import mmap
import os
import shutil
import socket
import struct
import threading
import tracemalloc
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, closing, contextmanager
from copy import replace
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import asdict

from sos.base import failpoints
from sos.base.checksum import crc64nvme
from sos.base.disk_health import SLOW_SYNC_S
from sos.base.errors import Corruption, FatalStop, StorageFull, Unavailable
from sos.base.limits import (
    BLOCK_BYTES,
    MIB,
    RESYNC_BLOB_BYTES,
    RESYNC_BUNDLE_BLOB_BYTES,
    RESYNC_BUNDLE_BLOBS,
)
from sos.base.timing.clock import SystemIds
from sos.base.timing.slowdown import Slowdown
from sos.blob import quorum_writer
from sos.blob.quorum_writer import PIECE_BYTES, to_pieces
from sos.blob.rate_limit import Throttle, unthrottled
from sos.blob.rpc import client as peer_client
from sos.blob.rpc.batch_fetch import BatchReader, BatchServer, WantedBlob
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.connection import BlobConnection
from sos.blob.rpc.errors import Damaged, NotHere, PeerFull, PeerRefused, PeerUnreachable
from sos.blob.rpc.exchange import PeerExchange
from sos.blob.rpc.handshake import PeerAddress, greet
from sos.blob.rpc.messages import Frame, RequestHead, Status, encode_request
from sos.blob.rpc.server import receive_ids
from sos.blob.store.layout import BEGUN, PINS, TEMPORARY
from sos.catalog.schema.model import BlobId, NodeId
from sos.host.storage.disk import SystemDisk, SystemFile
from sos.net.tls_state import TlsState
from sos.peer.credentials import NodeCredentials
from sos.peer.plain.blob import Hello, Kind, encode_hello
from sos.peer.stream import Role
from tests.support.clock import ManualClock
from tests.support.cluster.blob_nodes import (
    CLUSTER,
    DeafPeer,
    Node,
    blob,
    body,
    listener,
    run,
    until,
)
from tests.support.faults.names import NAME, stall_dns


def flip(path: Path, offset: int) -> None:
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)


# --- the protocol ---------------------------------------------------------------------------------
@pytest.mark.parametrize("size", [0, 1, 100_000, MIB, 3 * MIB + 7])
def test_put_and_get(tmp_path: Path, size: int) -> None:
    """P7: a blob sent to a peer is durable there with the right checksum, and reads back
    exactly.
    """

    async def test(made: list[Node]) -> None:
        one, two = made
        data = body(size)
        async with one.peers.put(two.address, blob(1)) as stream:
            for start in range(0, size, 300_000):
                await stream.write(data[start : start + 300_000])
            stored = await stream.commit()
        assert (stored.size_bytes, stored.crc64) == (size, crc64nvme(data).to_bytes(8, "big"))
        async with one.peers.get(two.address, blob(1), 0, size) as answer:
            assert b"".join([bytes(view) async for view, _ in answer.body()]) == data

    run(tmp_path, 2, test)


def test_not_here_differs_from_damaged(tmp_path: Path) -> None:
    """Missing and corrupt are distinct responses. The holder quarantines and reports corruption."""

    async def test(made: list[Node]) -> None:
        one, two = made
        await two.put(blob(1), body(3 * MIB))
        flip(two.file(blob(1)), 3 * MIB + 30)
        with pytest.raises(NotHere):
            async with one.peers.get(two.address, blob(2), 0, 1):
                pass
        with pytest.raises(Damaged):
            async with one.peers.get(two.address, blob(1), 0, 1):
                pass
        await until(lambda: two.lost == [blob(1)])
        with pytest.raises(NotHere):
            async with one.peers.get(two.address, blob(1), 0, 1):
                pass

    run(tmp_path, 2, test)


def test_drop_asks_the_catalog(tmp_path: Path) -> None:
    """A node refuses to drop a blob that its catalog references or that a reader has pinned."""

    async def test(made: list[Node]) -> None:
        one, two = made
        for number in (1, 2, 3):
            await two.put(blob(number), b"bytes")
        two.named.add(blob(1))
        assert await one.peers.pin(two.address, [blob(2), blob(9)]) == [blob(2)]
        with pytest.raises(PeerRefused, match="references"):
            await one.peers.drop(two.address, blob(1))
        with pytest.raises(PeerRefused, match="pinned"):
            await one.peers.drop(two.address, blob(2))
        await one.peers.drop(two.address, blob(3))
        assert two.stored() == [blob(1).hex(), blob(2).hex()]

    run(tmp_path, 2, test)


def test_a_long_read_pins_its_blob_at_every_holder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A slow reader can still fail over to another holder after the blob was deleted."""
    monkeypatch.setattr("sos.blob.rpc.pin_keeper.PIN_AFTER_S", 0.0)

    async def test(made: list[Node]) -> None:
        reader, one, two = made
        written = await one.write(blob(1), body(3 * BLOCK_BYTES), [one, two])
        stream = await reader.reader.open(
            blob_id=written.blob_id,
            size_bytes=written.size_bytes,
            crc64=written.crc64,
            holders=[one.address, two.address],
        )
        async with stream:
            await until(lambda: all(_is_pinned(node, blob(1)) for node in (one, two)))
            assert not await two.files.drop(blob(1))
            with pytest.raises(PeerRefused, match="pinned"):
                await reader.peers.drop(one.address, blob(1))
            await one.stop_serving()
            assert b"".join([bytes(view) async for view in stream]) == body(3 * BLOCK_BYTES)

    run(tmp_path, 3, test)


@pytest.mark.parametrize("trouble", ["no descriptors here", "another disk hangs"])
def test_failure_at_one_holder_does_not_end_other_pins(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, trouble: str
) -> None:
    """Pins are renewed at each holder independently, and again after an error."""
    monkeypatch.setattr("sos.blob.rpc.pin_keeper.PIN_AFTER_S", 0.0)
    monkeypatch.setattr("sos.blob.rpc.pin_keeper.RENEW_S", 0.01)
    real = os.open
    refused: list[str] = []

    async def test(made: list[Node]) -> None:
        one, two = made
        written = await one.write(blob(1), body(3 * BLOCK_BYTES), [one, two])

        def refusing(path: str, flags: int, mode: int = 0o777) -> int:
            if str(path) == f"{one.path}/{PINS}/lock" and len(refused) < 3:
                refused.append(path)
                raise OSError(errno.EMFILE, "Too many open files")
            return real(path, flags, mode)

        with (two.path / PINS / "lock").open("w") as lock:
            if trouble == "another disk hangs":
                fcntl.flock(lock, fcntl.LOCK_EX)
            else:
                monkeypatch.setattr(os, "open", refusing)
            async with await one.reader.open(
                blob_id=blob(1),
                size_bytes=written.size_bytes,
                crc64=written.crc64,
                holders=[one.address, two.address],
            ):
                for _ in range(2):
                    await until(lambda: _is_pinned(one, blob(1)))
                    (one.path / PINS / blob(1).hex()).unlink()  # As if the pin had expired.

    run(tmp_path, 2, test)


def test_stream_releases_its_block_and_restarts_at_any_offset(tmp_path: Path) -> None:
    """P7, P18: a stream that waits for its client holds no block, and rereads and verifies
    later.
    """

    async def test(made: list[Node]) -> None:
        reader, one, two = made
        data = body(3 * BLOCK_BYTES)
        written = await one.write(blob(1), data, [one, two])
        stream = await reader.reader.open(
            blob_id=written.blob_id,
            size_bytes=written.size_bytes,
            crc64=written.crc64,
            holders=[one.address, two.address],
            start=100,
            stop=len(data) - 7,
        )
        wanted = data[100:-7]
        async with stream:
            assert bytes(await anext(stream)) == wanted[: BLOCK_BYTES - 100]
            await stream.restart(5)
            assert bytes(await anext(stream)) == wanted[5 : BLOCK_BYTES - 100]
            await one.stop_serving()
            await stream.restart(BLOCK_BYTES + 1)
            assert b"".join([bytes(view) async for view in stream]) == wanted[BLOCK_BYTES + 1 :]
            await stream.restart(len(wanted))
            assert [view async for view in stream] == []

    run(tmp_path, 3, test)


def _is_pinned(node: Node, blob_id: BlobId) -> bool:
    return (node.path / PINS / blob_id.hex()).exists()


def test_inventory_pages(tmp_path: Path) -> None:
    """The leader pages through a member's blobs in order."""

    async def test(made: list[Node]) -> None:
        one, two = made
        ids = [blob(number) for number in (1, 2, 256, 300, 70000)]
        for blob_id in ids:
            await two.put(blob_id, b"x")
        assert await one.peers.inventory(two.address, None, 3, comparison="1") == ids[:3]
        await two.put(blob(400), b"x")
        assert await one.peers.inventory(two.address, ids[2], 2, comparison="1") == ids[3:]
        assert await one.peers.inventory(two.address, ids[3], 1, comparison="2") == [blob(400)]
        assert await one.peers.inventory(two.address, ids[4], 3, comparison="2") == []

    run(tmp_path, 2, test)


def test_registered_routes(tmp_path: Path) -> None:
    """Other modules can add routes, and a body of any length is sent in bounded pieces."""

    async def test(made: list[Node]) -> None:
        one, two = made
        data = body(3 * MIB)

        async def serve(exchange: PeerExchange) -> None:
            offset = int(exchange.query["offset"])

            async def pieces() -> AsyncIterator[tuple[bytes, int]]:
                for start in range(offset, len(data), MIB):
                    piece = data[start : start + MIB]
                    yield piece, crc64nvme(piece)

            await exchange.answer_body(pieces(), size_bytes=len(data))

        two.server.add_route("GET", "/snapshot/", serve)
        async with one.peers.call(two.address, "GET", "/snapshot/7?offset=1000000") as answer:
            assert answer.head.size_bytes == len(data)
            got = b"".join([bytes(view) async for view, _ in answer.body()])
        assert got == data[1_000_000:]
        with pytest.raises(PeerRefused, match="route"):
            async with one.peers.call(two.address, "GET", "/elsewhere"):
                pass
        await one.peers.ping(two.address)

    run(tmp_path, 2, test)


def test_connections_opened_for_a_burst_are_closed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """P18: a burst of calls opens many connections, and only those still in use stay open."""

    def count() -> int:
        return len(os.listdir("/proc/self/fd"))

    async def test(made: list[Node]) -> None:
        one, two = made
        await one.peers.ping(two.address)
        before = count()
        await asyncio.gather(*(one.peers.ping(two.address) for _ in range(10)))
        assert count() > before + 10  # Both ends are in this process.
        monkeypatch.setattr(peer_client, "IDLE_S_MAX", 0.0)
        await one.peers.ping(two.address)
        await until(lambda: count() <= before)

    run(tmp_path, 2, test)


def test_connections_to_a_removed_node_are_released(tmp_path: Path) -> None:
    """P18: the node is never called again, and even a closed connection keeps its buffer."""

    async def test(made: list[Node]) -> None:
        one, left, new = made
        await one.peers.ping(left.address)
        ((_, connection),) = one.peers._idle[left.id]
        await left.stop_serving()
        await until(lambda: not connection.is_usable)

        await one.peers.ping(new.address)

        assert list(one.peers._idle) == [new.id]

    run(tmp_path, 3, test)


def test_connections_are_reused_and_survive_a_restart(tmp_path: Path) -> None:
    """A dead pooled connection to a restarted peer is replaced without failing the call."""

    async def test(made: list[Node]) -> None:
        one, two = made
        for _ in range(5):
            await one.peers.ping(two.address)
        assert len(two.server._tasks) == 1
        for task in tuple(two.server._tasks):
            task.cancel()
        await one.peers.ping(two.address)
        assert not one.peers.is_suspect(two.id)

    run(tmp_path, 2, test)


# --- authentication -------------------------------------------------------------------------------
def _outsider(tmp_path: Path, **options: bytes) -> Node:
    return Node(7, tmp_path / "n7", **options)


async def _connect_plain(client: Node, server: Node) -> BlobConnection:
    host, port = server.address.address.split(":")
    connection = BlobConnection(client.credentials, Role.DIAL_PLAIN, slowdown=Slowdown())
    await asyncio.get_running_loop().create_connection(lambda: connection.stream, host, int(port))
    return connection


@pytest.mark.parametrize(
    ("options", "has_tls", "reason"),
    [
        ({"key": b"another key"}, False, "another cluster key"),
        ({"key": b"another key"}, True, "cluster key is different"),
        ({"cluster": b"another cluster!"}, False, "another cluster"),
        ({"cluster": b"another cluster!"}, True, "another cluster"),
    ],
)
def test_foreign_key_and_cluster(
    tmp_path: Path, options: dict[str, bytes], has_tls: bool, reason: str
) -> None:
    """A different key or cluster is rejected, with the reason, before any body byte is read."""

    async def test(made: list[Node]) -> None:
        outsider = _outsider(tmp_path, **options)
        outsider.set_tls(is_enabled=has_tls)
        with pytest.raises(PeerRefused, match=reason):
            async with outsider.peers.put(made[0].address, blob(1)):
                pass
        assert made[0].stored() == []
        await outsider.close()

    run(tmp_path, 1, test)


def test_wrong_key_is_refused_by_the_server_too(tmp_path: Path) -> None:
    """P20: a client that ignores the server's proof still fails its own."""

    async def test(made: list[Node]) -> None:
        connection = await _connect_plain(made[0], made[0])
        hello = Hello(
            nonce=b"n" * 16, cluster_id=CLUSTER, sender=NodeId("n9@9"), receiver=made[0].id
        )
        connection.write_frame(Kind.HELLO, encode_hello(hello))
        kind, _ = await connection.read_handshake()
        assert kind == Kind.CHALLENGE
        connection.write_frame(Kind.PROOF, bytes(32))
        kind, reason = await connection.read_handshake()
        assert (kind, bytes(reason)) == (Kind.REFUSED, b"wrong cluster key")
        with pytest.raises(PeerUnreachable):
            await connection.read_frame()

    run(tmp_path, 1, test)


@pytest.mark.parametrize("has_tls", [True, False])
def test_wrong_incarnation(tmp_path: Path, has_tls: bool) -> None:
    """The server rejects calls meant for another incarnation, and calls from removed members."""

    async def test(made: list[Node]) -> None:
        one, two = made
        one.set_tls(is_enabled=has_tls)
        elder = PeerAddress(node=NodeId("n2@00000000000000ff"), address=two.address.address)
        with pytest.raises(PeerRefused, match="this is n2@"):
            await one.peers.ping(elder)
        two.refused[one.id] = "n1@... was removed"
        with pytest.raises(PeerRefused, match="removed"):
            await one.peers.ping(two.address)

    run(tmp_path, 2, test)


@pytest.mark.parametrize("has_tls", [True, False])
def test_replayed_connection(tmp_path: Path, has_tls: bool) -> None:
    """Replaying the recorded bytes of a valid connection has no effect."""

    async def test(made: list[Node]) -> None:
        one, two = made
        await two.put(blob(1), b"bytes")
        one.set_tls(is_enabled=has_tls)
        recorded = bytearray()
        host, port = two.address.address.split(":")
        there = int(port)

        async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            far_reader, far_writer = await asyncio.open_connection(host, there)

            async def back() -> None:
                while data := await far_reader.read(65536):
                    writer.write(data)

            task = asyncio.ensure_future(back())
            while data := await reader.read(65536):
                recorded.extend(data)
                far_writer.write(data)
            task.cancel()
            far_writer.close()
            writer.close()

        proxy = await asyncio.start_server(forward, sock=listener())
        port_of_proxy = proxy.sockets[0].getsockname()[1]
        await one.peers.drop(
            PeerAddress(node=two.id, address=f"127.0.0.1:{port_of_proxy}"), blob(1)
        )
        assert two.stored() == []
        await two.put(blob(1), b"bytes")
        assert recorded

        _, writer = await asyncio.open_connection(host, there)
        writer.write(recorded)
        await until(lambda: len(two.server._tasks) <= 1)
        writer.close()
        assert two.stored() == [blob(1).hex()]
        proxy.close()

    run(tmp_path, 2, test)


@pytest.mark.parametrize(
    "garbage",
    [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"\x80\x04\x95" + bytes(100),
        struct.pack(">BI", Kind.HELLO, 2**31),
        struct.pack(">BI", Frame.DATA, 2**20),
        struct.pack(">BI", Frame.REQUEST, 10) + bytes(10),
        struct.pack(">BI", Kind.HELLO, 8) + b"\xdd\xff\xff\xff\xff\xff\xff\xff",
        struct.pack(">BI", 200, 1),
    ],
)
def test_garbage_before_the_handshake_is_rejected(tmp_path: Path, garbage: bytes) -> None:
    """Garbage, pickles, bombs and huge frames close the connection, and others are still served."""

    async def test(made: list[Node]) -> None:
        one, two = made
        host, port = one.address.address.split(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(garbage)
        await two.peers.ping(one.address)
        async with asyncio.timeout(5):
            assert await reader.read() == b""
        writer.close()

    run(tmp_path, 2, test)


def test_flood_of_empty_frames_is_not_parsed() -> None:
    """Parsing a MiB of empty frames before the handshake would block a gateway for a second."""

    async def frames_taken() -> int:
        connection = BlobConnection(
            NodeCredentials(TlsState(keys=(b"key",))), Role.ACCEPT, slowdown=Slowdown()
        )
        flood = struct.pack(">BI", Kind.HELLO, 0) * 1000
        connection.get_buffer(-1)[: len(flood)] = flood
        connection.buffer_updated(len(flood))
        count = 0
        while connection.has_frame:
            await connection.read_handshake()
            count += 1
        return count

    assert asyncio.run(frames_taken()) <= 2


async def _reaches(node: Node, other: Node) -> bool:
    try:
        await node.peers.ping(other.address)
    except PeerUnreachable, PeerRefused:
        return False
    return True


def test_unauthenticated_connections_are_evicted_for_a_member(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Unauthenticated connections that fill all slots must not lock members out."""
    monkeypatch.setattr("sos.blob.rpc.server.UNAUTHENTICATED_MAX", 8)

    async def test(made: list[Node]) -> None:
        one, two = made
        host, port = one.address.address.split(":")
        with ExitStack() as stack:
            for _ in range(20):
                stack.enter_context(socket.create_connection((host, int(port))))
            assert await _reaches(two, one)

    run(tmp_path, 2, test)


def test_a_slow_name_server_keeps_no_member_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the first name server is dead, each lookup takes longer than the connect timeout."""
    monkeypatch.setattr(peer_client, "PEER_CONNECT_S_MAX", 0.5)
    turns = stall_dns(monkeypatch)

    async def test(made: list[Node]) -> None:
        one, two = made
        one.address = replace(one.address, address=one.address.address.replace("127.0.0.1", NAME))
        assert not await _reaches(two, one)
        turns.release()  # This is the only lookup result in this test, and it comes too late.
        await until(lambda: not two.peers.is_suspect(one.id))
        assert await _reaches(two, one)

    run(tmp_path, 2, test)


def test_a_silent_address_does_not_hide_the_next_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This happens when a host name has an IPv6 address that a firewall drops."""
    found = [(socket.AF_INET, 0, 0, "", (ip, 0)) for ip in ("127.0.0.2", "127.0.0.1")]

    async def test(made: list[Node]) -> None:
        one, two = made
        silent = ("127.0.0.2", int(one.address.address.partition(":")[2]))
        with socket.create_server(silent, backlog=0), socket.create_connection(silent):
            monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
            one.address = replace(one.address, address=f"{NAME}:{silent[1]}")
            assert await _reaches(two, one)

    run(tmp_path, 2, test)


def test_silent_unauthenticated_connections_are_closed(tmp_path: Path) -> None:
    """200 silent connections are closed at the handshake deadline, while members can connect."""

    async def test(made: list[Node]) -> None:
        one, two = made
        host, port = one.address.address.split(":")
        opened = [await asyncio.open_connection(host, int(port)) for _ in range(200)]
        async with asyncio.timeout(5):  # A timeout here means that members are locked out.
            while not await _reaches(two, one):
                continue
        async with asyncio.timeout(10):
            for reader, writer in opened:
                assert await reader.read() == b""
                writer.close()

    run(tmp_path, 2, test)


def test_corrupt_piece_is_refused(tmp_path: Path) -> None:
    """A body with a wrong checksum is not stored, whoever sends it."""

    async def test(made: list[Node]) -> None:
        one, two = made
        with pytest.raises(PeerUnreachable):  # noqa: PT012 - which call learns of it is not promised
            async with one.peers.put(two.address, blob(1)) as stream:
                await stream.write(b"bytes", crc64nvme(b"other"))
                await stream.commit()
        await until(lambda: two.stored() == [])

    run(tmp_path, 2, test)


def test_request_out_of_place(tmp_path: Path) -> None:
    """A request whose MAC has the wrong sequence number closes the connection and has no effect."""

    async def test(made: list[Node]) -> None:
        one, two = made
        await two.put(blob(1), b"bytes")
        one.set_tls(is_enabled=False)
        connection = await _connect_plain(one, two)
        await greet(connection, one.identity, two.id, SystemIds())
        assert connection.seals is not None
        head = RequestHead(method="DELETE", target=f"/blob/{blob(1).hex()}", has_body=False)
        connection.seals.outgoing.wrap(Frame.REQUEST, b"one that is dropped on the way")
        connection.write_control(Frame.REQUEST, encode_request(head))
        with pytest.raises(PeerUnreachable):
            await connection.read_frame()
        assert two.stored() == [blob(1).hex()]

    run(tmp_path, 2, test)


# --- writes to a quorum ---------------------------------------------------------------------------
@pytest.fixture
def _patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make writes wait for all replicas, because on a busy machine any of them may be late."""
    for name in ("STRAGGLER_WAIT_S_MIN", "STRAGGLER_WAIT_S_MAX"):
        monkeypatch.setattr(quorum_writer, name, 20.0)


@pytest.mark.usefixtures("_patient")
@pytest.mark.parametrize("size", [0, 1, 20_000, MIB, 5 * MIB + 3])
def test_write_reaches_all(tmp_path: Path, size: int) -> None:
    """With all members healthy, all hold the blob when the write returns."""

    async def test(made: list[Node]) -> None:
        data = body(size)
        written = await made[0].write(blob(1), data, made)
        assert set(written.holders) == {node.id for node in made}
        assert (written.size_bytes, written.crc64) == (size, crc64nvme(data).to_bytes(8, "big"))
        for node in made:
            assert await node.read(written, made) == data

    run(tmp_path, 3, test)


def test_write_without_one_member(tmp_path: Path) -> None:
    """P12: the write succeeds without a dead member, which is skipped until it answers a probe."""

    async def test(made: list[Node]) -> None:
        await made[2].stop_serving()
        written = await made[0].write(blob(1), body(3 * MIB), made)
        assert set(written.holders) == {made[0].id, made[1].id}
        assert made[0].peers.is_down(made[2].address)

    run(tmp_path, 3, test)


def test_no_quorum_keeps_nothing(tmp_path: Path) -> None:
    """P3: without a write quorum, the write definitely fails and leaves nothing on the disks."""

    async def test(made: list[Node]) -> None:
        await made[1].stop_serving()
        await made[2].stop_serving()
        with pytest.raises(Unavailable, match="quorum"):
            await made[0].write(blob(1), body(3 * MIB), made)
        await until(lambda: made[0].stored() == [])

    run(tmp_path, 3, test)


def test_member_dies_in_mid_body(tmp_path: Path) -> None:
    """A member that dies in mid-body drops out of the write, and the others form the quorum."""

    async def test(made: list[Node]) -> None:
        data = body(12 * MIB)

        async def source() -> AsyncIterator[bytes]:
            for start in range(0, len(data), MIB):
                if start == 6 * MIB:
                    await until(lambda: bool(made[2].temporary()))
                    await made[2].stop_serving()
                yield data[start : start + MIB]

        written = await made[0].writer.write(
            source(), blob_id=blob(1), members=[n.address for n in made], quorum=2
        )
        assert set(written.holders) == {made[0].id, made[1].id}
        assert await made[1].read(written, made[:2]) == data
        await until(lambda: made[2].stored() == [])

    run(tmp_path, 3, test)


@pytest.mark.parametrize("after", [0, 1, 5 * MIB])
def test_failing_source_keeps_nothing_anywhere(tmp_path: Path, after: int) -> None:
    """A client that disconnects, or a body with a wrong digest, leaves nothing on any member."""

    async def test(made: list[Node]) -> None:
        async def source() -> AsyncIterator[bytes]:
            yield bytes(after)
            raise ConnectionResetError("the client is gone")

        with pytest.raises(ConnectionResetError):
            await made[0].writer.write(
                source(), blob_id=blob(1), members=[n.address for n in made], quorum=2
            )
        await until(lambda: all(node.stored() == [] for node in made))

    run(tmp_path, 3, test)


def test_cancelled_write_keeps_nothing_anywhere(tmp_path: Path) -> None:
    """A cancelled request leaves nothing on any member."""

    async def test(made: list[Node]) -> None:
        async def source() -> AsyncIterator[bytes]:
            for _ in range(6):
                yield bytes(MIB)
            await asyncio.Event().wait()

        task = asyncio.ensure_future(
            made[0].writer.write(
                source(), blob_id=blob(1), members=[n.address for n in made], quorum=2
            )
        )
        await until(lambda: all(node.temporary() for node in made))
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        await until(lambda: all(node.stored() == [] for node in made))

    run(tmp_path, 3, test)


def test_full_disks(tmp_path: Path) -> None:
    """One full peer only misses its replica. A full quorum raises StorageFull and keeps nothing."""

    async def test(made: list[Node]) -> None:
        def fill(node: Node) -> None:
            node.files.home._reserve_bytes = 1 << 60

        fill(made[2])
        written = await made[0].write(blob(1), body(3 * MIB), made)
        assert set(written.holders) == {made[0].id, made[1].id}
        with pytest.raises(PeerFull):  # noqa: PT012 - as above
            async with made[0].peers.put(made[2].address, blob(2)) as stream:
                await stream.write(bytes(MIB))
                await stream.commit()
        fill(made[1])
        with pytest.raises(StorageFull):
            await made[0].write(blob(3), body(3 * MIB), made)
        await until(lambda: made[0].stored() == [blob(1).hex()])

    run(tmp_path, 3, test)


def test_writer_keeps_the_local_replica_of_a_referenced_blob(tmp_path: Path) -> None:
    """The local writer follows the same rule as a drop request from another member."""

    async def test(made: list[Node]) -> None:
        await made[0].write(blob(1), body(100_000), made, quorum=3)
        made[0].named.add(blob(1))
        await made[0].writer.drop(blob(1), [node.address for node in made])
        assert [node.stored() for node in made] == [[blob(1).hex()], [], []]

    run(tmp_path, 3, test)


def test_late_drop_leaves_a_deleted_blob_to_garbage_collection(tmp_path: Path) -> None:
    """Only the collector waits until the deletion is durable."""

    async def test(made: list[Node]) -> None:
        await made[0].write(blob(1), body(100_000), made, quorum=3)
        for node in made[:2]:
            node.deleted.add(blob(1))
        await made[0].writer.drop(blob(1), [node.address for node in made])
        assert [node.stored() for node in made] == [[blob(1).hex()], [blob(1).hex()], []]

    run(tmp_path, 3, test)


def test_drop_after_a_refusal(tmp_path: Path) -> None:
    """After a definite rejection, holders drop the blob unless referenced. Dead ones are
    ignored.
    """

    async def test(made: list[Node]) -> None:
        await made[0].write(blob(1), body(100_000), made, quorum=3)
        made[1].named.add(blob(1))
        await made[2].stop_serving()
        await made[0].writer.drop(blob(1), [node.address for node in made])
        assert made[0].stored() == []
        assert made[1].stored() == [blob(1).hex()]

    run(tmp_path, 3, test)


@pytest.mark.parametrize("point", ["sent", "one_ack", "quorum"])
@pytest.mark.parametrize("action", ["eio", "enospc"])
def test_failure_between_the_steps_of_a_write(tmp_path: Path, point: str, action: str) -> None:
    """A failure at any step between sending and returning leaves nothing on any member."""

    async def test(made: list[Node]) -> None:
        failpoints.arm(f"put.replicate.{point}={action}", test_mode=True)
        try:
            with pytest.raises(OSError, match="failpoint"):
                await made[0].write(blob(1), body(100_000), made)
        finally:
            failpoints.arm(None, test_mode=True)
        await made[0].writer.close()
        await until(lambda: all(node.stored() == [] for node in made))

    run(tmp_path, 3, test)


@pytest.mark.usefixtures("_patient")
def test_fatal_local_disk_acknowledges_nothing(tmp_path: Path) -> None:
    """P19: after a local I/O error, the coordinator stops even if the others form a quorum."""

    async def test(made: list[Node]) -> None:
        def broken() -> int:
            raise OSError(5, "Input/output error")

        made[0].files.home._reserve_bytes = 1  # With a reserve, each write reads the free space.
        made[0].files.home.free_bytes = broken
        with pytest.raises(FatalStop):
            await made[0].write(blob(1), body(100_000), made)
        assert len(made[0].fatal) == 1
        await until(lambda: made[1].stored() == made[2].stored() == [])

    run(tmp_path, 3, test)


def test_slow_client_keeps_its_members(tmp_path: Path) -> None:
    """A trickling body is forwarded in short pieces, so that no member times out."""

    async def test(made: list[Node]) -> None:
        clock = ManualClock()
        sizes: list[int] = []

        async def source() -> AsyncIterator[bytes]:
            for number in range(60):
                clock.advance(1)
                yield bytes([number]) * 20_000

        async for piece in to_pieces(source(), clock):
            sizes.append(len(piece.data))
        assert sum(sizes) == 1_200_000
        assert max(sizes) < 150_000
        ends = [sum(sizes[: i + 1]) for i in range(len(sizes))]
        assert PIECE_BYTES in ends

    run(tmp_path, 0, test)


def test_slow_member_is_dropped_in_bounded_memory(tmp_path: Path) -> None:
    """A stalled member neither slows the client down nor makes the coordinator buffer the body."""

    async def test(made: list[Node]) -> None:
        deaf = DeafPeer(made[2])
        await deaf.start()
        piece = os.urandom(MIB)
        tracemalloc.start()

        async def source() -> AsyncIterator[bytes]:
            for _ in range(96):
                yield piece

        members = [made[0].address, made[1].address, deaf.address]
        written = await made[0].writer.write(source(), blob_id=blob(1), members=members, quorum=2)
        _, peak_bytes = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        await deaf.stop()

        assert set(written.holders) == {made[0].id, made[1].id}
        assert written.size_bytes == 96 * MIB
        assert peak_bytes < 48 * MIB
        await until(lambda: made[2].stored() == [])

    run(tmp_path, 3, test)


@pytest.mark.parametrize("is_rejected", [False, True])
def test_late_holder_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_rejected: bool
) -> None:
    """P12, P14: a member that finishes after the write has returned is reported as a holder. Its
    replica is deleted if the blob was dropped meanwhile.
    """

    async def test(made: list[Node]) -> None:
        release = asyncio.Event()
        real = made[2].files.create

        def slow_create(blob_id: BlobId, **options) -> object:
            sink = real(blob_id, **options)
            commit = sink.commit

            async def slow_commit() -> object:
                await release.wait()
                return await commit()

            monkeypatch.setattr(sink, "commit", slow_commit)
            return sink

        monkeypatch.setattr(made[2].files, "create", slow_create)
        written = await made[0].write(blob(1), body(100_000), made)
        late_before = list(made[0].late)
        if is_rejected:
            await made[0].writer.drop(blob(1), [node.address for node in made])
        release.set()
        assert set(written.holders) == {made[0].id, made[1].id}
        assert late_before == []
        await until(lambda: made[0].late == [(blob(1), made[2].id)])
        await until(lambda: made[2].stored() == ([] if is_rejected else [blob(1).hex()]))

    run(tmp_path, 3, test)


def test_a_member_with_a_slow_disk_is_not_waited_for(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Writes stop waiting for a member that answers probes but stores slowly, until it recovers."""

    async def test(made: list[Node]) -> None:
        released = threading.Event()
        disk = made[2].disk
        plain = disk.syncing_directory

        @contextmanager
        def sync(path: str) -> Iterator[None]:
            with plain(path):
                yield
                released.wait(20)

        monkeypatch.setattr(disk, "syncing_directory", sync)
        await made[0].write(blob(1), body(100_000), made)
        await asyncio.sleep(SLOW_SYNC_S)
        released.set()
        await until(lambda: made[0].writer.is_slow(made[2].id))
        assert not made[0].peers.is_down(made[2].address)

        await made[0].write(blob(2), body(100_000), made)
        await until(lambda: not made[0].writer.is_slow(made[2].id))

    run(tmp_path, 3, test)


@pytest.mark.parametrize("moves", [False, True])
def test_suspect_member_is_used_again_once_it_answers(tmp_path: Path, moves: bool) -> None:
    """Writes wait for a member again once it answers a probe, also at a new address."""

    async def test(made: list[Node]) -> None:
        port = made[2].address.address.rsplit(":", 1)[1]
        await made[2].stop_serving()
        await made[0].write(blob(1), body(100_000), made)
        assert made[0].peers.is_down(made[2].address)

        again = listener() if moves else socket.socket()
        if moves:  # As after ``sos member move``, the member list now has the new address.
            address = f"127.0.0.1:{again.getsockname()[1]}"
            made[2].address = PeerAddress(node=made[2].id, address=address)
            await made[0].write(blob(3), body(100_000), made)
        else:
            again.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            again.bind(("127.0.0.1", int(port)))
            again.listen()
        await made[2].server.start(again)
        await until(lambda: not made[0].peers.is_suspect(made[2].id))
        # A write does not wait for a late replica, and on a busy machine any replica may be late.
        holders: set[NodeId] = set()
        for number in range(4, 20):
            written = await made[0].write(blob(number), body(100_000), made)
            holders |= set(written.holders)
        assert holders == {node.id for node in made}

    run(tmp_path, 3, test)


# --- reads with failover --------------------------------------------------------------------------
SIZE = 4 * BLOCK_BYTES + 99


@pytest.mark.parametrize("block", [0, 1, 4])
def test_bad_local_block_is_replaced_in_mid_stream(tmp_path: Path, block: int) -> None:
    """A corrupt local block is read from a peer in the same response, and the file is
    quarantined.
    """

    async def test(made: list[Node]) -> None:
        data = body(SIZE)
        written = await made[0].write(blob(1), data, made, quorum=3)
        flip(made[0].file(blob(1)), block * BLOCK_BYTES + 50)

        assert await made[0].read(written, made) == data

        await until(lambda: made[0].lost == [blob(1)])
        assert not made[0].file(blob(1)).exists()
        assert made[1].lost == []

    run(tmp_path, 3, test)


@pytest.mark.parametrize("damage", ["gone", "empty", "short", "swapped", "footer"])
def test_bad_local_file_is_replaced(tmp_path: Path, damage: str) -> None:
    """A truncated, empty, missing or swapped file is read from a peer and reported as lost."""

    async def test(made: list[Node]) -> None:
        data = body(SIZE)
        written = await made[0].write(blob(1), data, made, quorum=3)
        path = made[0].file(blob(1))
        whole = path.read_bytes()
        match damage:
            case "gone":
                path.unlink()
            case "empty":
                path.write_bytes(b"")
            case "short":
                path.write_bytes(whole[:-1])
            case "swapped":
                await made[0].put(blob(2), data)
                path.write_bytes(made[0].file(blob(2)).read_bytes())
            case "footer":
                flip(path, len(whole) - 5)

        assert await made[0].read(written, made) == data
        await until(lambda: made[0].lost == [blob(1)])

    run(tmp_path, 3, test)


def test_bad_blocks_on_two_members(tmp_path: Path) -> None:
    """Each block comes from a member that has it intact, even if no member has all of them."""

    async def test(made: list[Node]) -> None:
        data = body(SIZE)
        written = await made[0].write(blob(1), data, made, quorum=3)
        flip(made[0].file(blob(1)), 1 * BLOCK_BYTES)
        flip(made[1].file(blob(1)), 2 * BLOCK_BYTES)
        flip(made[2].file(blob(1)), 3 * BLOCK_BYTES)
        # Keep the corrupt replicas in place. They would be quarantined while the response streams.
        for node in made:
            node.files.quarantine = _never  # type: ignore[method-assign]

        assert await made[0].read(written, made) == data

    run(tmp_path, 3, test)


def test_blob_is_rebuilt_from_quarantined_replicas(tmp_path: Path) -> None:
    """P7: a blob survives if each block is intact in some replica, even a quarantined one."""

    async def test(made: list[Node]) -> None:
        data = body(SIZE)
        written = await made[0].write(blob(1), data, made[:2])
        for number, node in enumerate(made):
            node.members = [member.address for member in made]
            if node is not made[2]:
                flip(node.file(blob(1)), number * BLOCK_BYTES)
                assert await node.files.quarantine(blob(1))

        assert await made[2].read(written, []) == data
        for node in made:
            copied = await node.puller.pull(
                blob_id=blob(1), size_bytes=SIZE, crc64=written.crc64, holders=[]
            )
            assert copied == SIZE
            assert await node.read(written, [node]) == data
            for other in made:  # Each node has to find the blocks by itself.
                other.file(blob(1)).unlink(missing_ok=True)
        assert [node.lost for node in made] == [[], [], []]

    run(tmp_path, 3, test)


def test_replica_is_recovered_after_a_transient_disk_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """P7: disk errors may be transient, and the unreadable replica may be the only one."""

    def failing(*_: object) -> int:
        raise OSError(errno.EIO, "Input/output error")

    async def test(made: list[Node]) -> None:
        data, node = body(SIZE), made[0]
        written = await node.write(blob(1), data, made, quorum=1)
        with monkeypatch.context() as patch:
            patch.setattr(os, "preadv", failing)
            patch.setattr(SystemFile, "pread_cached", lambda *_: False)
            with pytest.raises(Corruption):
                await node.read(written, made)
            # The loss is reported twice if the read retries after the quarantine.
            await until(lambda: set(node.lost) == {blob(1)})

        assert await node.read(written, []) == data
        copied = await node.puller.pull(
            blob_id=blob(1), size_bytes=SIZE, crc64=written.crc64, holders=[]
        )
        assert copied == SIZE
        assert node.stored() == [blob(1).hex()]

    run(tmp_path, 1, test)


async def _never(blob_id: BlobId, **_: object) -> bool:
    return False


@pytest.mark.parametrize(
    ("start", "stop"), [(0, 1), (BLOCK_BYTES - 1, BLOCK_BYTES + 1), (3 * BLOCK_BYTES, SIZE), (7, 7)]
)
def test_ranges_from_a_peer(tmp_path: Path, start: int, stop: int) -> None:
    """P7: a range read from a peer returns exactly the requested bytes."""

    async def test(made: list[Node]) -> None:
        data = body(SIZE)
        written = await made[0].write(blob(1), data, made[1:])
        assert made[0].stored() == []
        assert await made[0].read(written, made[1:], start, stop) == data[start:stop]
        assert made[0].lost == []

    run(tmp_path, 3, test)


def test_damage_only_when_all_holders_say_so(tmp_path: Path) -> None:
    """Corruption on all holders is an integrity error. With one holder unreachable it is a 503."""

    async def test(made: list[Node]) -> None:
        written = await made[0].write(blob(1), body(SIZE), made, quorum=3)
        for node in made:
            flip(node.file(blob(1)), 10)
        with pytest.raises(Corruption):
            await made[0].read(written, made)

        written = await made[0].write(blob(2), body(SIZE), made, quorum=3)
        flip(made[0].file(blob(2)), 10)
        made[1].file(blob(2)).unlink()
        await made[2].stop_serving()
        with pytest.raises(Unavailable):
            await made[0].read(written, made)

    run(tmp_path, 3, test)


def test_source_dies_in_mid_stream(tmp_path: Path) -> None:
    """The response continues from another holder, at the block where the first one died."""

    async def test(made: list[Node]) -> None:
        data = body(24 * MIB)
        written = await made[0].write(blob(1), data, made[1:])
        stream = await made[0].reader.open(
            blob_id=blob(1),
            size_bytes=written.size_bytes,
            crc64=written.crc64,
            holders=[made[1].address, made[2].address],
        )
        got = bytearray()
        async with stream:
            async for view in stream:
                got += view
                if len(got) == 2 * MIB:
                    await made[1].stop_serving()
        assert bytes(got) == data

    run(tmp_path, 3, test)


def test_holder_reports_a_missing_replica_when_asked_for_it(tmp_path: Path) -> None:
    """A replica that vanished silently is reported as lost on the first request for it."""

    async def test(made: list[Node]) -> None:
        written = await made[0].write(blob(1), body(SIZE), made, quorum=3)
        for node in made[:2]:
            node.file(blob(1)).unlink()
            node.named.add(blob(1))
        await made[0].read(written, made)
        await until(lambda: (made[0].lost, made[1].lost) == ([blob(1)], [blob(1)]))

    run(tmp_path, 3, test)


def test_a_foreign_blob_under_the_id_is_refused(tmp_path: Path) -> None:
    """P7: a peer's valid file that does not match the catalog is not served."""

    async def test(made: list[Node]) -> None:
        written = await made[0].write(blob(1), body(SIZE), made[:1], quorum=1)
        made[0].file(blob(1)).unlink()
        await made[1].put(blob(1), body(SIZE + 1))
        with pytest.raises(Corruption):
            await made[0].read(written, made[:2])

    run(tmp_path, 2, test)


def test_pull(tmp_path: Path) -> None:
    """A member pulls and verifies a missing replica, and does not transfer a valid one again."""

    async def test(made: list[Node]) -> None:
        data = body(SIZE)
        written = await made[0].write(blob(1), data, made[:2])
        flip(made[0].file(blob(1)), 5)
        holders = [node.address for node in made[:2]]
        for wanted in (SIZE, 0):
            reported: list[int] = []
            copied = await made[2].puller.pull(
                blob_id=blob(1),
                size_bytes=SIZE,
                crc64=written.crc64,
                holders=holders,
                progress=reported.append,
            )
            assert copied == wanted
            assert reported == [*range(MIB, SIZE, MIB), SIZE], (
                "progress includes bytes that are only reread"
            )
            for node in made[:2]:
                await node.stop_serving()
        assert len(await made[2].read(written, [made[2]])) == SIZE
        with pytest.raises(Unavailable):
            await made[2].puller.pull(
                blob_id=blob(2), size_bytes=5, crc64=bytes(8), holders=holders
            )
        assert made[2].stored() == [blob(1).hex()]

    run(tmp_path, 3, test)


def test_large_pull_resumes_after_an_interruption(tmp_path: Path) -> None:
    """A large pull resumes after its source disappears or its process is killed."""

    async def test(made: list[Node]) -> None:
        source, target = made
        size = 12 * MIB + 5
        stored = await source.put(blob(1), body(size))

        async def pull(throttle: Throttle = unthrottled) -> int:
            return await target.puller.pull(
                blob_id=blob(1),
                size_bytes=size,
                crc64=stored.crc64,
                holders=[source.address],
                throttle=throttle,
                progress=reported.append,
            )

        reported: list[int] = []
        with pytest.raises(Unavailable):
            await pull(_ends_after(9))
        (begun,) = (target.path / BEGUN).iterdir()
        with pytest.raises(Unavailable):  # An attempt that gets less far loses nothing.
            await pull(_ends_after(1))
        assert begun.stat().st_size >= MIB
        leftover = target.path / TEMPORARY / "killed"  # A killed process leaves such a directory.
        leftover.mkdir()
        begun.rename(leftover / f"0123.{blob(1).hex()}")
        with (leftover / f"0123.{blob(1).hex()}").open("ab") as file:
            file.write(b"not yet a block")
        await target.files.remove_leftovers()

        assert 0 < await pull() <= size - MIB
        assert reported[-1] == size, "progress includes the bytes already stored"
        assert target.file(blob(1)).read_bytes() == source.file(blob(1)).read_bytes()
        assert target.stored() == [blob(1).hex()]

    run(tmp_path, 2, test)


@pytest.mark.parametrize("size", [20_000, MIB, MIB + 5])
def test_complete_download_is_not_transferred_again(tmp_path: Path, size: int) -> None:
    """The process was killed just before the fsync, so finishing needs no source."""

    async def test(made: list[Node]) -> None:
        source, target = made
        stored = await source.put(blob(1), body(size))
        BatchServer(source.files).serve(source.server)
        leftover = target.path / TEMPORARY / "killed"
        leftover.mkdir()
        (leftover / f"0123.{blob(1).hex()}").write_bytes(body(size))
        await target.files.remove_leftovers()

        bundles = BatchReader(target.files, target.peers, self_id=target.id)
        assert not await bundles.pull([source.address], [WantedBlob(blob(1), size, stored.crc64)])
        await source.stop_serving()
        copied = await target.puller.pull(
            blob_id=blob(1), size_bytes=size, crc64=stored.crc64, holders=[source.address]
        )

        assert copied == 0
        assert target.file(blob(1)).read_bytes() == source.file(blob(1)).read_bytes()
        assert target.stored() == [blob(1).hex()]

    run(tmp_path, 2, test)


def test_cancelled_batch_keeps_the_received_blobs(tmp_path: Path) -> None:
    """If the requesting leader dies, the next one needs to request only the remaining blobs."""

    async def test(made: list[Node]) -> None:
        source, target = made
        data = body(RESYNC_BUNDLE_BLOB_BYTES)  # Four of these fill a piece.
        stored = [await source.put(blob(number), data) for number in range(1, 7)]
        first_is_sent, turns = asyncio.Event(), iter((True, False))

        async def throttle(_: int) -> None:
            if not next(turns):
                first_is_sent.set()
                await asyncio.Future()

        BatchServer(source.files, throttle=throttle).serve(source.server)
        bundles = BatchReader(target.files, target.peers, self_id=target.id)
        wanted = [WantedBlob(one.blob_id, one.size_bytes, one.crc64) for one in stored]
        pulling = asyncio.create_task(bundles.pull([source.address], wanted))
        await first_is_sent.wait()
        # This response arrives after that piece.
        await target.peers.inventory(source.address, None, 1, comparison="")

        pulling.cancel()
        await asyncio.wait((pulling,))

        assert target.stored() == [blob(number).hex() for number in range(1, 5)]

    run(tmp_path, 2, test)


def test_corrupt_partial_download_is_pulled_again(tmp_path: Path) -> None:
    """P7: a partial download is not synced, so the whole blob is verified against the catalog."""

    async def test(made: list[Node]) -> None:
        source, target = made
        stored = await source.put(blob(1), body(3 * MIB))
        (target.path / BEGUN / blob(1).hex()).write_bytes(bytes(4 * MIB))
        copied = await target.puller.pull(
            blob_id=blob(1), size_bytes=3 * MIB, crc64=stored.crc64, holders=[source.address]
        )
        assert copied == 3 * MIB
        assert target.file(blob(1)).read_bytes() == source.file(blob(1)).read_bytes()
        assert target.stored() == [blob(1).hex()]

    run(tmp_path, 2, test)


@pytest.mark.parametrize("is_taken", [False, True], ids=["put aside", "being checked"])
def test_unverified_download_is_not_reported_as_corruption(tmp_path: Path, is_taken: bool) -> None:
    """P7: after ``sos recover`` this may be the only replica, so a GET must get 503 and not 500."""

    async def test(made: list[Node]) -> None:
        source, target = made
        data = body(SIZE)
        written = await source.write(blob(1), data, [source], quorum=1)
        begun = target.path / BEGUN / blob(1).hex()
        begun.write_bytes(data[:-1])
        with pytest.raises(Corruption):
            await target.read(written, [])
        begun.write_bytes(data)

        async with target.files.create(blob(1), is_resync=True) as sink:
            if is_taken:
                await sink.resume(SIZE, unthrottled)
            with pytest.raises(Unavailable):
                await target.read(written, [])
            if not is_taken:
                await sink.resume(SIZE, unthrottled)
            await sink.commit()

        assert await target.read(written, []) == data

    run(tmp_path, 2, test)


def test_abandoned_partial_download_is_removed(tmp_path: Path) -> None:
    async def test(made: list[Node]) -> None:
        begun = made[0].path / BEGUN / blob(1).hex()
        begun.write_bytes(bytes(MIB))
        assert await made[0].files.remove_stale_partials() == 0
        assert await made[0].files.partial_downloads() == [blob(1)]
        assert await made[0].files.remove_stale_partials(but={blob(1)}) == 0
        assert begun.exists()
        assert await made[0].files.remove_stale_partials() == 1
        assert not begun.exists()

    run(tmp_path, 1, test)


def _ends_after(blocks: int) -> Throttle:
    """Return a throttle that fails as Unavailable after the given number of calls."""
    left = blocks

    async def take(_: int) -> None:
        nonlocal left
        left -= 1
        if not left:
            raise Unavailable("nobody is there")

    return take


def test_unlisted_replica_is_verified_before_it_counts(tmp_path: Path) -> None:
    """P7, P16: a rebuilt node keeps its blobs. A corrupt one is pulled again, a valid one is
    not.
    """

    async def test(made: list[Node]) -> None:
        source, target = made
        stored = {n: await source.put(blob(n), body(3 * MIB)) for n in (1, 2)}
        for number in stored:
            await target.put(blob(number), body(3 * MIB))
        flip(target.file(blob(2)), 2 * MIB + 5)

        copied = [
            await target.puller.pull(
                blob_id=blob(n), size_bytes=3 * MIB, crc64=stored[n].crc64, holders=[source.address]
            )
            for n in stored
        ]

        assert copied == [0, 3 * MIB]
        assert target.file(blob(2)).read_bytes() == source.file(blob(2)).read_bytes()

    run(tmp_path, 2, test)


def test_concurrent_pulls_use_all_holders(tmp_path: Path) -> None:
    """Pulls are spread whatever their ids, because each holder has its own rate limit."""

    async def test(made: list[Node]) -> None:
        *holders, target = made
        ids = [BlobId(bytes([number]) + bytes(15)) for number in (1, 2)]
        for one in ids:
            written = await holders[0].write(one, body(SIZE), holders)
        addresses = [holder.address for holder in holders]
        pull = partial(target.puller.pull, size_bytes=SIZE, crc64=written.crc64, holders=addresses)

        await asyncio.gather(*(pull(blob_id=one) for one in ids))

        assert all(holder.throttled for holder in holders)

    run(tmp_path, 3, test)


def test_pull_a_bundle(tmp_path: Path) -> None:
    """Small blobs arrive in one verified batch, which omits those that the holder cannot supply."""

    async def test(made: list[Node]) -> None:
        source, target = made
        wanted = []
        for number, size in enumerate((20_000, 70_000, 100_000, RESYNC_BUNDLE_BLOB_BYTES + 1), 1):
            stored = await source.put(blob(number), body(size))
            wanted.append(WantedBlob(blob(number), size, stored.crc64))
        wanted.append(WantedBlob(blob(9), 20_000, bytes(8)))
        await target.put(blob(2), body(70_000))  # This blob is already present.
        flip(source.file(blob(3)), 5)
        bundles = BatchReader(target.files, target.peers, self_id=target.id)
        assert bundles.sources([target.address]) == ()
        assert bundles.sources([target.address, source.address]) == (source.address,)
        # The source lacks the route, like an older release.
        assert await bundles.pull([source.address], wanted) == frozenset()
        BatchServer(source.files).serve(source.server)
        other = [WantedBlob(blob(1), 20_000, bytes(8))]
        assert await bundles.pull([source.address], other) == frozenset()
        assert target.stored() == [blob(2).hex()]

        assert await bundles.pull([source.address], wanted) == {blob(1)}

        assert target.stored() == [blob(1).hex(), blob(2).hex()]
        assert len(await target.read(await source.put(blob(1), body(20_000)), [target])) == 20_000
        await source.stop_serving()
        assert await bundles.pull([source.address], wanted) == frozenset()

    run(tmp_path, 2, test)


def test_unknown_route_does_not_break_the_next_request(tmp_path: Path) -> None:
    """The connection is reused, although the rejected request announced a body."""

    async def test(made: list[Node]) -> None:
        older, newer = made
        with pytest.raises(PeerRefused):
            async with newer.peers.call(older.address, "POST", "/new", body=b"ids"):
                pass

        await newer.peers.ping(older.address)

        assert not newer.peers.is_suspect(older.id)

    run(tmp_path, 2, test)


def test_a_body_that_was_not_accepted_is_not_waited_for(tmp_path: Path) -> None:
    """An older client sends its next request on the same connection after a rejection."""

    async def test(made: list[Node]) -> None:
        older, newer = made
        heads = (
            RequestHead(method="POST", target="/gone", has_body=True),
            RequestHead(method="GET", target="/ping", has_body=False),
        )
        connection = await older.peers._connect(newer.address)
        with closing(connection):
            answers = [
                await peer_client._ask(connection, head, peer_client._Wait(10)) for head in heads
            ]

        assert [answer.status for answer in answers] == [Status.BAD_REQUEST, Status.OK]

    run(tmp_path, 2, test)


def test_holder_reports_bad_replicas_found_for_a_batch(tmp_path: Path) -> None:
    """The blob may come from another holder next, so this read is the chance to detect the loss."""

    async def test(made: list[Node]) -> None:
        source, target = made
        stored = [await source.put(blob(number), body(20_000)) for number in (1, 2, 3, 4)]
        source.named.update((blob(1), blob(2), blob(3)))
        flip(source.file(blob(2)), 5)
        source.file(blob(3)).unlink()
        source.file(blob(4)).unlink()  # The object was deleted meanwhile.
        BatchServer(source.files).serve(source.server)
        bundles = BatchReader(target.files, target.peers, self_id=target.id)
        wanted = [WantedBlob(one.blob_id, one.size_bytes, one.crc64) for one in stored]

        assert await bundles.pull([source.address], wanted) == {blob(1)}

        await source.stop_serving()  # This waits for the quarantine tasks.
        assert sorted(source.lost) == [blob(2), blob(3)]
        assert source.stored() == [blob(1).hex()]

    run(tmp_path, 2, test)


def test_blob_is_unrecoverable_only_if_every_member_lacks_it(tmp_path: Path) -> None:
    """An older release lacks the route, and a quarantined replica may have intact blocks."""

    async def test(made: list[Node]) -> None:
        source, target = made
        await target.put(blob(1), body(20_000))
        await source.put(blob(2), body(20_000))
        bad = await source.put(blob(3), body(20_000))
        flip(source.file(blob(3)), 5)
        assert await source.files.quarantine(blob(3), size_bytes=20_000, crc64=bad.crc64)
        bundles = BatchReader(target.files, target.peers, self_id=target.id)
        members, asked = [source.address, target.address], [blob(n) for n in (1, 2, 3, 4)]
        assert await bundles.absent_on_all(members, asked) == frozenset()

        BatchServer(source.files).serve(source.server)

        assert await bundles.absent_on_all(members, asked) == {blob(4)}
        assert await bundles.absent_on_all(members, asked[:3]) == frozenset()

    run(tmp_path, 2, test)


def test_lacking_query_times_out_on_a_stalled_member(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the leader's batch would time out, including blobs that healthy members have."""
    monkeypatch.setattr("sos.blob.rpc.batch_fetch.PEER_DEAD_S", 0.05)

    async def stand_still(exchange: PeerExchange) -> None:
        await receive_ids(exchange, 1)
        await asyncio.Event().wait()

    async def test(made: list[Node]) -> None:
        stalled, target = made
        stalled.server.add_route("POST", "/lacking", stand_still)
        bundles = BatchReader(target.files, target.peers, self_id=target.id)

        async with asyncio.timeout(10):
            assert await bundles.absent_on_all([stalled.address], [blob(1)]) == frozenset()

    run(tmp_path, 2, test)


def test_overlapping_batches_transfer_and_throttle_each_blob_once(tmp_path: Path) -> None:
    """A partitioned leader may still request the batch while its successor does."""

    async def test(made: list[Node]) -> None:
        source, target = made
        stored = [await source.put(blob(number), body(20_000)) for number in (1, 2, 3)]
        BatchServer(source.files).serve(source.server)
        bundles = BatchReader(target.files, target.peers, self_id=target.id)
        wanted = [WantedBlob(one.blob_id, one.size_bytes, one.crc64) for one in stored]
        paced: list[int] = []

        async def throttle(size_bytes: int) -> None:
            paced.append(size_bytes)

        first, second, alone = await asyncio.gather(
            bundles.pull([source.address], wanted[:2], throttle=throttle),
            bundles.pull([source.address], wanted, throttle=throttle),
            target.puller.pull(**asdict(wanted[0]), holders=[source.address]),
        )

        assert first == {blob(1), blob(2)}
        assert second == {blob(3)}
        assert alone == 0
        assert paced == [2 * (20_000 + RESYNC_BLOB_BYTES), 20_000 + RESYNC_BLOB_BYTES]

    run(tmp_path, 2, test)


def test_batch_of_empty_pieces_ends(tmp_path: Path) -> None:
    """Each piece resets the idle timeout, so a buggy holder could stall a resync forever."""

    async def for_ever(exchange: PeerExchange) -> None:
        async def pieces() -> AsyncIterator[tuple[bytes, int]]:
            for _ in range(1000):
                yield b"", crc64nvme(b"")
                await asyncio.sleep(0.1)  # The delay makes the pieces outlast the test.

        await receive_ids(exchange, 1)
        await exchange.answer_body(pieces())

    async def test(made: list[Node]) -> None:
        source, target = made
        source.server.add_route("POST", "/small", for_ever)
        bundles = BatchReader(target.files, target.peers, self_id=target.id)

        assert not await bundles.pull([source.address], [WantedBlob(blob(1), 20_000, bytes(8))])

    run(tmp_path, 2, test)


def test_dead_holder_gets_no_further_batch_requests(tmp_path: Path) -> None:
    """The sources for a thousand blobs are chosen up front."""

    async def test(made: list[Node]) -> None:
        dead, living, target = made
        BatchServer(living.files).serve(living.server)
        await dead.stop_serving()
        target.peers.suspect(dead.address, down=True)
        bundles = BatchReader(target.files, target.peers, self_id=target.id)

        for number in range(1, 5):
            one = await living.put(BlobId(bytes([number]) * 16), body(20_000))
            wanted = [WantedBlob(one.blob_id, one.size_bytes, one.crc64)]
            assert await bundles.pull([dead.address, living.address], wanted) == {one.blob_id}

    run(tmp_path, 3, test)


def test_batch_of_many_pieces(tmp_path: Path) -> None:
    """Blobs of all sizes share pieces, and a corrupt one does not affect the others."""

    async def test(made: list[Node]) -> None:
        source, target = made
        sizes = [RESYNC_BUNDLE_BLOB_BYTES - 4_099 * n for n in range(RESYNC_BUNDLE_BLOBS)]
        stored = [await source.put(blob(n), body(size)) for n, size in enumerate(sizes, 1)]
        flip(source.file(blob(3)), 5)
        flip(source.file(blob(4)), sizes[3] + 2)  # Corrupt the block table.
        os.truncate(source.file(blob(7)), 9)
        shutil.copyfile(source.file(blob(1)), source.file(blob(11)))
        BatchServer(source.files).serve(source.server)
        bundles = BatchReader(target.files, target.peers, self_id=target.id)
        wanted = [WantedBlob(one.blob_id, one.size_bytes, one.crc64) for one in stored]

        copied = await bundles.pull([source.address], wanted)

        assert copied == {one.blob_id for one in stored} - {blob(n) for n in (3, 4, 7, 11)}
        assert target.stored() == sorted(one.hex() for one in copied)
        for one in copied:
            assert target.file(one).read_bytes() == source.file(one).read_bytes()

    run(tmp_path, 2, test)


@pytest.mark.parametrize("size", [19_999, 20_001, 100_000])
def test_blob_with_a_wrong_length_ends_its_batch(tmp_path: Path, size: int) -> None:
    """P7: the start of the next blob is then unknown, but the preceding blobs are kept."""

    async def test(made: list[Node]) -> None:
        source, target = made
        stored = [await source.put(blob(number), body(20_000)) for number in (1, 2, 3)]
        wanted = [WantedBlob(one.blob_id, one.size_bytes, one.crc64) for one in stored]
        wanted[1] = replace(wanted[1], size_bytes=size)
        BatchServer(source.files).serve(source.server)
        bundles = BatchReader(target.files, target.peers, self_id=target.id)

        assert await bundles.pull([source.address], wanted) == {blob(1)}
        assert target.stored() == [blob(1).hex()]

    run(tmp_path, 2, test)


def test_batches_avoid_a_slow_holder(tmp_path: Path) -> None:
    """Otherwise all batches would queue at the slow holder while the other one idles."""

    async def test(made: list[Node]) -> None:
        slow, fast, target = made
        is_asked = asyncio.Event()

        async def never(_: int) -> None:
            is_asked.set()
            await asyncio.Future()

        BatchServer(slow.files, throttle=never).serve(slow.server)
        BatchServer(fast.files).serve(fast.server)
        wanted = []
        for number in range(1, 4):
            written = await slow.write(blob(number), body(20_000), [slow, fast])
            wanted.append(WantedBlob(blob(number), 20_000, written.crc64))
        bundles = BatchReader(target.files, target.peers, self_id=target.id)
        waiting = asyncio.create_task(bundles.pull([slow.address], wanted[:1]))
        await is_asked.wait()

        for one in wanted[1:]:
            assert await bundles.pull([slow.address, fast.address], [one]) == {one.blob_id}

        waiting.cancel()
        await asyncio.wait((waiting,))

    run(tmp_path, 3, test)


def _is_cached(path: Path) -> bool:
    """Return whether the first page of a file is in the page cache (mincore(2))."""
    with path.open("rb") as file, mmap.mmap(file.fileno(), 1, access=mmap.ACCESS_COPY) as mapped:
        answer = ctypes.c_ubyte()
        failed = ctypes.CDLL(None).mincore(
            ctypes.byref(ctypes.c_char.from_buffer(mapped)),
            ctypes.c_size_t(1),
            ctypes.byref(answer),
        )
    assert not failed
    return bool(answer.value & 1)


def _leaves_cache(path: Path) -> bool:
    """Evict a file, and return whether direct I/O can keep it uncached. On tmpfs it cannot."""
    with closing(SystemDisk().open(str(path))) as file:
        file.drop_cache()
    direct = SystemDisk().open_direct(str(path))
    if direct is not None:
        direct.close()
    return direct is not None and not _is_cached(path)


@pytest.mark.parametrize("size", [300_000, MIB])
def test_single_block_pull_is_throttled_and_uncached(tmp_path: Path, size: int) -> None:
    """A resync read is throttled and bypasses the page cache. A client's read does neither."""

    async def test(made: list[Node]) -> None:
        source, other, target = made
        written = await source.write(blob(1), body(size), [source, other])
        assert await target.read(written, [source]) == body(size)
        assert source.throttled == []
        can_bypass = _leaves_cache(source.file(blob(1)))

        await target.puller.pull(
            blob_id=blob(1), size_bytes=size, crc64=written.crc64, holders=[source.address]
        )

        assert source.throttled == [size]
        if not can_bypass:
            pytest.skip("this file system cannot do without the page cache")
        assert not _is_cached(source.file(blob(1)))

    run(tmp_path, 3, test)


# The second file ends on a page boundary, and the third one byte later.
@pytest.mark.parametrize("size", [20_000, 65_472, 65_473, RESYNC_BUNDLE_BLOB_BYTES])
def test_batch_bypasses_the_page_cache(tmp_path: Path, size: int) -> None:
    """Both ends bypass the cache, and direct I/O reads the whole file wherever it ends."""

    async def test(made: list[Node]) -> None:
        source, target = made
        stored = await source.put(blob(1), body(size))
        can_bypass = _leaves_cache(source.file(blob(1)))
        BatchServer(source.files, throttle=source.throttle).serve(source.server)
        bundles = BatchReader(target.files, target.peers, self_id=target.id)

        await bundles.pull([source.address], [WantedBlob(blob(1), size, stored.crc64)])

        assert source.throttled == [
            16 + size + RESYNC_BLOB_BYTES
        ]  # The id, the data, the surcharge.
        cached = [_is_cached(node.file(blob(1))) for node in made]
        assert target.file(blob(1)).read_bytes() == source.file(blob(1)).read_bytes()
        if not can_bypass:
            pytest.skip("this file system cannot do without the page cache")
        assert cached == [False, False]

    run(tmp_path, 2, test)


def test_status_numbers_are_those_of_http() -> None:
    """The numbers are familiar to anyone who reads a trace."""
    assert [Status.OK, Status.NOT_HERE, Status.NO_SPACE] == [200, 404, 507]


def test_clients_end_their_probes(tmp_path: Path) -> None:
    """P18: a closed client leaves no task behind."""

    async def test(made: list[Node]) -> None:
        client = PeerClient(made[0].identity, slowdown=Slowdown())
        client.suspect(PeerAddress(node=NodeId("n9@9"), address="127.0.0.1:1"))
        await client.close()
        assert not client.is_suspect(NodeId("n9@9"))

    run(tmp_path, 1, test)


def test_removed_node_is_not_probed(tmp_path: Path) -> None:
    """P18: a removed node never answers, and its replacement would log each probe as rejected."""

    async def test(made: list[Node]) -> None:
        member, removed = NodeId("n8@8"), NodeId("n9@9")
        client = PeerClient(
            made[0].identity, belongs=lambda node: node == member, slowdown=Slowdown()
        )
        try:
            client.suspect(PeerAddress(node=member, address="127.0.0.1:1"), down=True)
            client.suspect(PeerAddress(node=removed, address=made[0].address.address), down=True)

            await until(lambda: not client.is_suspect(removed))

            assert client.is_suspect(member)
        finally:
            await client.close()

    run(tmp_path, 1, test)
