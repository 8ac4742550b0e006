"""The node port with TLS: when it falls back, whom it refuses, and what it reports."""

import asyncio
import os
from contextlib import AsyncExitStack, suppress
from copy import replace
from datetime import UTC, datetime, timedelta

import pytest
import uvloop
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from sos.base.errors import StartRefused
from sos.net.tls_state import Certificates
from sos.peer.refusals import RefusalCode
from tests.support.cluster.node_ports import (
    KEY,
    address_of,
    connected,
    credentials_of,
    listening_socket,
    make_node,
    start_all,
    until,
)

OTHER_KEY = b"another cluster key of these tests"


def _run(scenario):
    """Run ``scenario(node, stack)``. ``node`` makes nodes that are closed at the end."""

    async def run():
        async with AsyncExitStack() as stack:

            def node(name, credentials=None, **options):
                made = make_node(name, credentials=credentials, **options)
                stack.push_async_callback(made.close)
                return made

            await scenario(node, stack)

    uvloop.run(run())


def _link(node):
    return next(iter(node.transport.connections.links.values()), None)


def _status(node):
    return node.transport.status()[0]


async def _dial(dialer, address):
    dialer.transport.set_peers({"n2": address})
    await dialer.transport.start()


@pytest.mark.parametrize("dialer_has_tls", [True, False])
@pytest.mark.parametrize("acceptor_has_tls", [True, False])
def test_a_connection_uses_tls_exactly_if_both_nodes_have_it(dialer_has_tls, acceptor_has_tls):
    async def scenario(node, _):
        one = node("n1", credentials_of(is_enabled=dialer_has_tls))
        two = node("n2", credentials_of(is_enabled=acceptor_has_tls))
        await two.transport.start()
        await _dial(one, two.address)
        await connected(one, two)
        frames = [os.urandom(size) for size in (0, 1, 16 << 10, 128 << 10, 5, 3 << 20, 7)]
        assert all(one.transport.send(two.id, frame) for frame in frames)
        await until(lambda: len(two.handler.frames) == len(frames), "the frames arrive")

        assert [frame for _, frame in two.handler.frames] == frames
        assert _link(two).transport.is_tls == (dialer_has_tls and acceptor_has_tls)
        assert two.transport.refused_connections == 0

    _run(scenario)


def test_the_connection_becomes_tls_when_the_peer_restarts_with_it():
    async def scenario(node, _):
        one, plain = node("n1"), node("n2", credentials_of(is_enabled=False))
        await start_all(one, plain)
        await connected(one, plain)
        port = plain.listener.getsockname()[1]
        await plain.close()

        two = node("n2", boot=2, listener=listening_socket(port))
        await two.transport.start()

        await connected(one, two)
        assert _link(one).transport.is_tls

    _run(scenario)


async def _relay_without_tls(stack, target, *, clears_flags):
    """Start a relay that hangs up on TLS. Returns its address and the relayed first bytes."""
    relayed, tasks = [], []

    async def pump(reader, writer, hello):
        with suppress(OSError, asyncio.IncompleteReadError):
            hello = bytearray(hello or await reader.readexactly(40))
            if clears_flags:
                hello[6] = 0
            writer.write(hello)
            while data := await reader.read(4096):
                writer.write(data)
        writer.close()

    async def serve(reader, writer):
        tasks.append(asyncio.current_task())
        with suppress(OSError, asyncio.IncompleteReadError):
            hello = await reader.readexactly(40)
            if hello.startswith(b"SOSN"):
                back, forth = await asyncio.open_connection(*target.listener.getsockname())
                await asyncio.gather(pump(reader, forth, hello), pump(back, writer, None))
                relayed.append(hello)
        writer.close()

    async def stop():
        server.close()
        await asyncio.gather(*tasks)

    listener = listening_socket()
    server = await asyncio.start_server(serve, sock=listener)
    stack.push_async_callback(stop)
    return address_of(listener), relayed


@pytest.mark.parametrize("clears_flags", [False, True])
def test_a_network_that_drops_tls_cannot_downgrade_two_nodes(clears_flags):
    async def scenario(node, stack):
        two = node("n2")
        await two.transport.start()
        address, relayed = await _relay_without_tls(stack, two, clears_flags=clears_flags)
        one = node("n1")
        await _dial(one, address)

        await until(lambda: len(relayed) >= 3 and _status(one).trouble, "the attempts fail")

        assert one.handler.events == two.handler.events == []

    _run(scenario)


def test_requiring_tls_closes_a_plain_connection_and_stops_its_node(capfd):
    async def scenario(node, _):
        stops, credentials = [], credentials_of()
        one = node("n1", credentials)
        two = node("n2", credentials_of(is_enabled=False), stop=stops.append)
        await start_all(one, two)
        await connected(one, two)

        credentials.update(replace(credentials.state, is_required=True))

        assert one.transport.connected() == ()
        await until(lambda: len(stops) >= 3, "the plain node is refused repeatedly")
        assert isinstance(stops[0], StartRefused)
        assert "--node-tls off" in str(stops[0])
        assert _status(one).refusal is RefusalCode.TLS_REQUIRED
        assert one.handler.events == [("+", two.id), ("-", two.id)]

    _run(scenario)
    refusals = [line for line in capfd.readouterr().err.splitlines() if "transport.refused" in line]
    assert len([line for line in refusals if "connects without TLS" in line]) == 1


def test_a_cluster_that_requires_tls_does_not_stop_a_node_of_another_cluster():
    async def scenario(node, _):
        stops = []
        one = node("n1", credentials_of(is_enabled=False), cluster_id=b"o" * 16, stop=stops.append)
        two = node("n2", credentials_of(is_required=True))
        await start_all(one, two)

        await until(lambda: _status(one).refusal is RefusalCode.OTHER_CLUSTER, "it is refused")

        assert stops == []

    _run(scenario)


def test_retiring_a_key_closes_its_connections():
    async def scenario(node, _):
        credentials = credentials_of()
        one, two = node("n1", credentials), node("n2")
        await start_all(one, two)
        await connected(one, two)

        credentials.update(replace(credentials.state, keys=(OTHER_KEY, KEY)))
        assert one.transport.connected() == (two.id,)
        credentials.update(replace(credentials.state, keys=(OTHER_KEY,)))

        await until(lambda: _status(two).refusal is RefusalCode.OTHER_KEY, "the key is refused")
        assert one.transport.connected() == ()

    _run(scenario)


def _issue(authority_key, *, days_left=1):
    """Return an authority's certificate, and a node's certificate and key."""
    now, key = datetime.now(UTC), Ed25519PrivateKey.generate()

    def certificate(name, subject_key, days):
        return (
            x509.CertificateBuilder()
            .subject_name(x509.Name.from_rfc4514_string(f"CN={name}"))
            .issuer_name(x509.Name.from_rfc4514_string("CN=authority"))
            .public_key(subject_key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(days=9))
            .not_valid_after(now + timedelta(days=days))
            .add_extension(x509.BasicConstraints(name == "authority", None), critical=True)
            .sign(authority_key, None)
            .public_bytes(serialization.Encoding.PEM)
        )

    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return Certificates(
        certificate("authority", authority_key, 1), certificate("node", key, days_left), private
    )


@pytest.mark.parametrize("faulty", ["dialer", "acceptor"])
@pytest.mark.parametrize(
    ("fault", "code", "words"),
    [
        ("key", RefusalCode.OTHER_KEY, "its cluster key is different"),
        ("key beside a valid certificate", RefusalCode.OTHER_KEY, "its cluster key is different"),
        ("expired", RefusalCode.BAD_CERTIFICATE, "certificate has expired"),
        ("authority", RefusalCode.BAD_CERTIFICATE, "check --node-tls-ca"),
    ],
)
def test_a_rejected_certificate_gives_one_log_line_on_each_side(capfd, faulty, fault, code, words):
    authority = Ed25519PrivateKey.generate()
    good = credentials_of(certificates=None if fault == "key" else _issue(authority))
    bad = {
        "key": credentials_of(OTHER_KEY),
        "key beside a valid certificate": credentials_of(OTHER_KEY, certificates=_issue(authority)),
        "expired": credentials_of(certificates=_issue(authority, days_left=-1)),
        "authority": credentials_of(certificates=_issue(Ed25519PrivateKey.generate())),
    }[fault]

    async def scenario(node, _):
        one = node("n1", bad if faulty == "dialer" else good)
        two = node("n2", good if faulty == "dialer" else bad)
        await two.transport.start()
        await _dial(one, two.address)

        await until(lambda: two.transport.refused_connections >= 3, "several attempts fail")

        assert _status(one).refusal is code
        assert words in _status(one).trouble
        assert one.handler.events == two.handler.events == []

    _run(scenario)
    lines = [line for line in capfd.readouterr().err.splitlines() if words in line]
    assert len([line for line in lines if "transport.refused" in line]) == 1
    assert len([line for line in lines if "transport.dial.failed" in line]) == 1


def test_key_rotation_locks_out_the_old_key_beside_a_valid_certificate():
    authority = Ed25519PrivateKey.generate()
    stale, rotated = (credentials_of(certificates=_issue(authority)) for _ in range(2))
    rotated.update(replace(rotated.state, keys=(OTHER_KEY, KEY)))
    stale.update(replace(stale.state, keys=(KEY, OTHER_KEY)))

    async def scenario(node, _):
        one, two = node("n1", stale), node("n2", rotated)
        await two.transport.start()
        await _dial(one, two.address)
        await connected(one, two)

        rotated.update(replace(rotated.state, keys=(OTHER_KEY,)))

        await until(lambda: _status(one).refusal is RefusalCode.OTHER_KEY, "the old key is refused")
        assert _link(two) is None
        stale.update(replace(stale.state, keys=(OTHER_KEY,)))
        await connected(one, two)

    _run(scenario)
