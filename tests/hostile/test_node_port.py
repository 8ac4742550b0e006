"""Neither unauthenticated clients nor a misbehaving peer can harm a node through its node port."""

import asyncio
import os
import pickle
import select
import socket
import ssl
import struct
import sys
import tracemalloc
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from typing import ClassVar

import pytest
import uvloop

from sos.base.limits import MIB
from sos.base.timing.clock import SystemClock
from sos.cluster.bootstrap import formation_messages
from sos.peer import handshake as messages
from sos.peer.frames import FRAME_HEAD, encode_frame
from sos.peer.handshake import Claim
from sos.peer.plain.node_frames import SealedFrameWriter
from sos.peer.plain.node_handshake import (
    HELLO_BYTES,
    MESSAGE_BYTES,
    NONCE_BYTES,
    Handshake,
    SessionKeys,
)
from sos.peer.refusals import RefusalCode
from sos.raft.messages import decode
from sos.raft.transport.codec import CHANNEL_FORMATION, CHANNEL_PING, CHANNEL_RAFT
from sos.raft.transport.interface import TransportSettings
from tests.support.cluster.node_ports import (
    CLUSTER,
    KEY,
    Node,
    close_all,
    connected,
    credentials_of,
    make_node,
    node_id,
    start_all,
    until,
)

WAIT_S = 5.0


class Raw:
    """A client that runs as much of the node protocol as a test needs."""

    dialed: ClassVar[list[Raw]] = []

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self.sent = b""

    @classmethod
    async def dial(cls, node: Node, tls: ssl.SSLContext | None = None) -> Raw:
        host, port = node.listener.getsockname()[:2]
        raw = cls(*await asyncio.open_connection(host, port, ssl=tls))
        cls.dialed.append(raw)
        return raw

    async def send(self, data: bytes) -> None:
        self.sent += data
        self.writer.write(data)
        await self.writer.drain()

    async def rest(self) -> bytes:
        """Read everything that the node sends until it closes the connection."""
        try:
            async with asyncio.timeout(WAIT_S):
                return await self.reader.read()
        except ConnectionResetError, ssl.SSLError:
            return b""
        except TimeoutError:
            raise AssertionError("the node keeps the connection") from None

    async def close(self) -> None:
        self.writer.transport.abort()

    async def shake_hands(
        self,
        *,
        cluster_id: bytes | None = CLUSTER,
        session: bytes = b"session!",
        connection: int = 1,
    ) -> SessionKeys:
        handshake = Handshake(dialing=True, key=KEY, nonce=os.urandom(NONCE_BYTES))
        await self.send(handshake.hello())
        handshake.take_hello(await self.reader.readexactly(HELLO_BYTES))
        claim = Claim(
            node=node_id("n7"),
            boot=1,
            cluster_id=cluster_id,
            epoch=0,
            session=session,
            wall_ms=SystemClock().wall_ms(),
            connection=connection,
            wanted="",
        )
        await self.send(handshake.claim(claim))
        assert isinstance(handshake.open(await self.reader.readexactly(MESSAGE_BYTES)), Claim)
        keys = handshake.session_keys()
        await self.send(handshake.acceptance())
        return keys


class Bomb:
    """Creates a file when it is unpickled."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self) -> tuple[object, tuple[str, int]]:
        return (os.open, (str(self.path), os.O_CREAT | os.O_WRONLY))


@asynccontextmanager
async def _pair() -> AsyncIterator[tuple[Node, Node]]:
    """Yield two connected nodes. They are always closed, or uvloop would wait for their ports."""
    settings = TransportSettings(unauthenticated_s_max=1.0)
    one, two = make_node("n1", settings=settings), make_node("n2", settings=settings)
    try:
        await start_all(one, two)
        await connected(one, two)
        yield one, two
    finally:
        for raw in Raw.dialed:
            await raw.close()
        Raw.dialed.clear()
        await close_all(one, two)


async def _still_works(one: Node, two: Node) -> None:
    """Check that the peers' original connection still carries frames in both directions."""
    assert one.handler.events == [("+", two.id)]
    before = len(two.handler.frames)
    assert one.transport.send(two.id, b"still here")
    await until(lambda: len(two.handler.frames) > before, "peers go on")


@pytest.mark.parametrize(
    "garbage",
    [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n" * 4,
        b"\x00" * 4096,
        b"\xff" * 4096,
        os.urandom(65536),
        struct.pack(">I", 2**31) + b"x" * 4096,
        b"SOSN\x01\x00\x00\x00" + b"n" * 32 + b"\x01" * 4096,
        b"SOSN\x09\x00\x00\x00" + b"n" * 32,
        b"\xdf\xff\xff\xff\xff" * 1000,
        b"\x16" + b"\xff" * 4096,
        b"\x16\x03\x01\x00\x04\x01\xff\xff\xff",
    ],
    ids=[
        *("http", "zeros", "ones", "random", "2 GiB", "hello + junk", "version 9", "msgpack map"),
        *("TLS junk", "TLS hello of 16 MiB"),
    ],
)
def test_garbage_is_closed_and_peers_go_on(garbage: bytes) -> None:
    """The connection is closed before any payload is parsed, and peers are unaffected."""

    async def scenario() -> None:
        async with _pair() as (one, two):
            raw = await Raw.dial(one)
            await raw.send(garbage)
            answer = await raw.rest()
            assert len(answer) <= HELLO_BYTES + MESSAGE_BYTES
            await _still_works(one, two)
            await raw.close()

    uvloop.run(scenario())


def test_a_pickle_is_never_loaded(tmp_path: Path) -> None:
    """P20: nothing from the socket is unpickled, before or after the handshake."""

    async def scenario() -> None:
        async with _pair() as (one, _two):
            bomb = pickle.dumps(Bomb(tmp_path / "boom"))
            unauthenticated = await Raw.dial(one)
            await unauthenticated.send(bomb.ljust(4096, b"\0"))
            await unauthenticated.rest()
            one.handler.on_frame = lambda peer, frame: _check(frame)  # type: ignore[method-assign]
            member = await Raw.dial(one)
            keys = await member.shake_hands()
            await member.send(_frames(keys, CHANNEL_RAFT, bomb))
            await member.rest()
            assert not (tmp_path / "boom").exists()
            await unauthenticated.close()
            await member.close()

    uvloop.run(scenario())


def _check(frame: bytes) -> None:
    """Decode a frame as ``RaftNode`` does. Raises: MessageRefused."""
    decode(frame)


def _frames(keys: SessionKeys, channel: int, *payloads: bytes) -> bytes:
    writer, parts = SealedFrameWriter(keys.send), list[bytes]()
    for payload in payloads:
        writer.append(parts, channel, payload)
    return b"".join(parts)


def test_half_a_handshake_is_closed_in_time() -> None:
    """A socket that stalls in the middle of any handshake message is closed after a timeout."""

    async def scenario() -> None:
        async with _pair() as (one, two):
            handshake = Handshake(dialing=True, key=KEY, nonce=os.urandom(NONCE_BYTES))
            for data in (
                b"",
                b"S",
                b"\x16\x03",
                handshake.hello()[:-1],
                handshake.hello() + b"\x01" * 100,
            ):
                raw = await Raw.dial(one)
                await raw.send(data)
                await raw.rest()
                await raw.close()
            await _still_works(one, two)

    uvloop.run(scenario())


def test_a_client_with_a_wrong_key_learns_only_the_mismatch() -> None:
    """P20: a client without the cluster key learns neither the name, the cluster nor the
    members.
    """

    async def scenario() -> None:
        async with _pair() as (one, two):
            raw = await Raw.dial(one)
            handshake = Handshake(dialing=True, key=b"wrong", nonce=os.urandom(NONCE_BYTES))
            await raw.send(handshake.hello())
            await raw.reader.readexactly(HELLO_BYTES)
            await raw.send(b"\x01" * MESSAGE_BYTES)
            answer = await raw.rest()
            assert len(answer) == MESSAGE_BYTES
            assert b"n1" not in answer
            assert CLUSTER not in answer
            assert one.transport.refused_connections == 1
            await raw.close()
            await _still_works(one, two)

    uvloop.run(scenario())


def _tls_claim(port: messages.Port = messages.Port.NODE) -> bytes:
    claim = Claim(node=node_id("n7"), cluster_id=CLUSTER, wanted="", boot=1, connection=1)
    return encode_frame(*messages.encode(port, claim))


def test_a_tls_client_without_a_certificate_gets_no_answer() -> None:
    async def scenario() -> None:
        async with _pair() as (one, two):
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            raw = await Raw.dial(one, context)
            raw.writer.write(_tls_claim())
            assert await raw.rest() == b""
            assert one.transport.refused_connections == 1
            await _still_works(one, two)

    uvloop.run(scenario())


def test_an_endless_tls_handshake_is_refused() -> None:
    """The hello is below OpenSSL's own limit, so only the stream's limit refuses it."""

    async def scenario() -> None:
        async with _pair() as (one, two):
            raw = await Raw.dial(one)
            record = b"\x16\x03\x01\x40\x00"
            raw.writer.write(record + b"\x01\x01\xff\xff".ljust(0x4000, b"\0"))
            raw.writer.write((record + bytes(0x4000)) * 4)
            await raw.rest()
            assert one.transport.refused_connections == 1
            await _still_works(one, two)

    uvloop.run(scenario())


_TLS_OPENING = _tls_claim() + encode_frame(
    *messages.encode(messages.Port.NODE, messages.Acceptance())
)
INVALID_INSIDE_TLS = {
    "long claim": (FRAME_HEAD.pack(messages.Kind.CLAIM, MIB), (1, 0)),
    "malformed claim": (encode_frame(messages.Kind.CLAIM, b"\x91\x01"), (1, 0)),
    "blob port": (_tls_claim(messages.Port.BLOB), (1, 0)),
    "no claim": (encode_frame(messages.Kind.ACCEPTANCE, b"\x90"), (1, 0)),
    "long frame": (_TLS_OPENING + FRAME_HEAD.pack(CHANNEL_RAFT, 2**31), (0, 1)),
    "channel": (_TLS_OPENING + encode_frame(77, b"x"), (0, 1)),
}


@pytest.mark.parametrize(("data", "refused"), INVALID_INSIDE_TLS.values(), ids=INVALID_INSIDE_TLS)
def test_invalid_bytes_inside_tls_close_their_connection(data, refused) -> None:
    async def scenario() -> None:
        async with _pair() as (one, two):
            raw = await Raw.dial(one, credentials_of().client_context())
            await raw.send(data)
            await raw.rest()
            assert (one.transport.refused_connections, one.transport.refused_frames) == refused
            assert one.transport.connected() == (two.id,)
            assert one.handler.frames == []

    uvloop.run(scenario())


def test_a_recorded_connection_cannot_be_replayed() -> None:
    """Raft traffic that a third host replays is dropped and counted."""

    async def scenario() -> None:
        async with _pair() as (one, _two):
            original = await Raw.dial(one)
            keys = await original.shake_hands()
            await original.send(_frames(keys, CHANNEL_RAFT, b"vote for me"))
            await until(
                lambda: (node_id("n7"), b"vote for me") in one.handler.frames, "the original"
            )
            await original.close()
            accepted = len(one.handler.frames)
            replay = await Raw.dial(one)
            await replay.send(original.sent)
            await replay.rest()
            assert len(one.handler.frames) == accepted
            assert one.transport.refused_connections >= 1
            await replay.close()

    uvloop.run(scenario())


def test_what_an_older_connection_still_delivers_is_dropped() -> None:
    """Of two live connections from one peer, only the newer one delivers frames."""

    async def scenario() -> None:
        async with _pair() as (one, _two):
            old, new = await Raw.dial(one), await Raw.dial(one)
            old_keys = await old.shake_hands(connection=1)
            old_writer = _frames(old_keys, CHANNEL_RAFT, b"old 1", b"old 2")
            await old.send(old_writer[: len(old_writer) // 2])
            await until(
                lambda: (node_id("n7"), b"old 1") in one.handler.frames, "the first is taken"
            )
            new_keys = await new.shake_hands(connection=2)
            await new.send(_frames(new_keys, CHANNEL_RAFT, b"new"))
            await until(lambda: (node_id("n7"), b"new") in one.handler.frames, "the new one counts")
            old.writer.write(old_writer[len(old_writer) // 2 :])
            await old.rest()
            frames = [frame for peer, frame in one.handler.frames if peer == node_id("n7")]
            assert frames == [b"old 1", b"new"]
            signs = [sign for sign, peer in one.handler.events if peer == node_id("n7")]
            assert signs == ["+", "-", "+"]
            await old.close()
            await new.close()

    uvloop.run(scenario())


@pytest.mark.parametrize("what", ["replay", "length", "mac", "channel", "raft before formed"])
def test_an_invalid_frame_from_a_peer_closes_its_connection(what: str) -> None:
    """P10, P18: replayed, overlong, forged and misplaced frames close only their own connection."""

    async def scenario() -> None:
        async with _pair() as (one, two):
            raw = await Raw.dial(one)
            unformed = what == "raft before formed"
            keys = await raw.shake_hands(cluster_id=None if unformed else CLUSTER)
            frame = _frames(keys, CHANNEL_RAFT, b"x")
            data = {
                "replay": frame + frame,
                "length": frame + struct.pack(">IQB", 2**31, 1, CHANNEL_RAFT) + b"x" * 4096,
                "mac": frame[:-1] + bytes([frame[-1] ^ 1]),
                "channel": _frames(keys, 77, b"x"),
                "raft before formed": frame,
            }[what]
            await raw.send(data)
            await raw.rest()
            assert one.transport.refused_frames == 1
            assert node_id("n7") not in one.transport.connected()
            received = [f for peer, f in one.handler.frames if peer == node_id("n7")]
            assert len(received) <= 1
            await raw.close()
            assert ("+", two.id) in one.handler.events
            assert ("-", two.id) not in one.handler.events

    uvloop.run(scenario())


BOMBS = {
    "deep": b"\x91" * 100_000 + b"\xc0",
    "map of 2^31": b"\xdf\x80\x00\x00\x00" + b"\xc0" * 100,
    "array of 2^31": b"\xdd\x80\x00\x00\x00" + b"\xc0" * 100,
    "duplicate keys": b"\x82\x01\x01\x01\x02",
    "wrong types": b"\x93\x01\xc0\xc3",
    "unknown message": b"\x91\x7f",
    "string of 2^31": b"\xdb\x80\x00\x00\x00abc",
    "empty": b"",
    "extension": b"\xd4\x01\x00",
}


@pytest.mark.parametrize("channel", [CHANNEL_RAFT, CHANNEL_FORMATION], ids=["raft", "formation"])
@pytest.mark.parametrize("bomb", BOMBS.values(), ids=BOMBS.keys())
def test_msgpack_bombs_after_authentication(bomb: bytes, channel: int) -> None:
    """A msgpack bomb from an authenticated peer closes its connection and allocates little."""

    async def scenario() -> None:
        async with _pair() as (one, _two):
            one.handler.on_frame = lambda peer, frame: _check(frame)  # type: ignore[method-assign]
            one.transport.set_formation_handler(_FormationStub())
            raw = await Raw.dial(one)
            keys = await raw.shake_hands(cluster_id=CLUSTER if channel == CHANNEL_RAFT else None)
            tracemalloc.start()
            await raw.send(_frames(keys, channel, bomb))
            await raw.rest()
            _, peak = tracemalloc.get_traced_memory()
            tracemalloc.stop()
            assert peak < 4 * MIB
            assert one.transport.refused_frames == 1
            await raw.close()

    uvloop.run(scenario())


class _FormationStub:
    """A formation handler that only decodes messages."""

    def on_connected(self, claim: Claim, /) -> None:
        del claim

    def on_disconnected(self, peer: str, /) -> None:
        del peer

    def on_message(self, peer: str, payload: bytes, /) -> None:
        formation_messages.decode(payload)


def test_idle_sockets_use_little_memory_and_block_no_peer() -> None:
    """With 200 idle sockets a real peer still connects, and memory and descriptors are released."""

    async def scenario() -> None:
        async with _pair() as (one, two):
            descriptors = len(os.listdir("/proc/self/fd"))
            tracemalloc.start()
            before, _ = tracemalloc.get_traced_memory()
            idle = []
            for _ in range(200):
                sock = socket.socket()
                sock.setblocking(False)
                await asyncio.get_running_loop().sock_connect(sock, one.listener.getsockname())
                idle.append(sock)
            pending = one.transport.connections.pending
            await until(lambda: len(pending) == 64, "so many wait, and no more")
            held = tracemalloc.get_traced_memory()[0] - before
            tracemalloc.stop()
            assert held < 200 * 8192
            three = make_node("n3")
            three.transport.set_peers({"n1": one.address})
            await three.transport.start()
            await until(lambda: three.id in one.transport.connected(), "a legitimate peer connects")
            assert one.transport.send(two.id, b"still here")
            await until(lambda: (one.id, b"still here") in two.handler.frames, "peers go on")
            await until(lambda: len(pending) == 0, "the idle ones are closed")
            for sock in idle:
                sock.close()
            await close_all(three)
            await until(
                lambda: len(os.listdir("/proc/self/fd")) <= descriptors, "descriptors are back"
            )
            assert ("-", two.id) not in one.handler.events

    uvloop.run(scenario())


def test_a_flood_from_one_host_does_not_evict_a_peers_handshake() -> None:
    """Evicting the oldest connection would always hit the real peer during a steady flood."""

    async def scenario() -> None:
        async with _pair() as (one, _):
            peer = await Raw.dial(one)
            with ExitStack() as stack:
                address = one.listener.getsockname()
                flood = [
                    stack.enter_context(socket.create_connection(address, 5, ("127.0.0.2", 0)))
                    for _ in range(70)
                ]
                await until(
                    lambda: len(select.select(flood, [], [], 0)[0]) >= 6,
                    "some connections are evicted",
                )

                await peer.shake_hands()

                await until(lambda: node_id("n7") in one.transport.connected(), "it is let in")

    uvloop.run(scenario())


def test_a_refused_peer_that_keeps_dialing_costs_no_descriptor() -> None:
    """No descriptor leaks, however often a connection is reset or refused."""

    async def scenario() -> None:
        async with _pair() as (one, two):
            descriptors = len(os.listdir("/proc/self/fd"))
            for _ in range(100):
                raw = await Raw.dial(one)
                await raw.send(b"\x00" * HELLO_BYTES)
                await raw.close()
            wrong = make_node("n3", key=b"another")
            wrong.transport.set_peers({"n1": one.address})
            await wrong.transport.start()
            await until(
                lambda: any(
                    link.refusal is RefusalCode.OTHER_KEY for link in wrong.transport.status()
                ),
                "refused",
            )
            await close_all(wrong)
            await until(
                lambda: len(os.listdir("/proc/self/fd")) <= descriptors, "descriptors are back"
            )
            await _still_works(one, two)

    uvloop.run(scenario())


def test_no_pickle_is_imported_by_the_transport() -> None:
    """P20: unpickling data from a socket would run an attacker's code."""
    names = [name for name in sys.modules if name.startswith(("sos.raft.transport.", "sos.peer."))]
    assert "sos.peer.handshake" in names
    for name in names:
        assert "pickle" not in vars(sys.modules[name])
    assert "pickle" not in vars(sys.modules["sos.net.listener"])
    assert CHANNEL_PING == 0
