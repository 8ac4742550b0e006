"""The bulk channel on a real node: who may use it, and what the network can see or change."""

import asyncio
import socket

import pytest

from sos.admin.client import request_json
from sos.net.address import Address
from sos.tools.transfer.bulk_client import BulkInterrupted, BulkRefused
from sos.tools.transfer.export_client import open_export
from tests.support.cluster.bulk import DOWN, UP, Relay, all_bodies, all_rows, client_of
from tests.support.cluster.nodes import CLUSTER_KEY, ROOT_SECRET_KEY, Cluster, free_ports
from tests.support.cluster.objects import content, make_bucket, put_ok, request

BODIES = {"secret-name": content("small", 4096), "large": content("large", 5 << 20)}
TOKEN = "ab" * 16


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("bulk"), count=1, flags=["--gateways", "2"]) as cluster:
        cluster.start()
        make_bucket(cluster.nodes[0])
        for key, body in BODIES.items():
            put_ok(cluster.nodes[0], key, body)
        yield cluster


@pytest.fixture
def node(cluster):
    yield cluster.nodes[0]
    assert ".bug" not in cluster.nodes[0].log_path.read_text()


def post(node, path, **body):
    address = Address(host="127.0.0.1", port=node.admin_port)
    return request_json(address, "POST", path, body=body, root_secret_key=ROOT_SECRET_KEY)


def call(port, route, arguments, secret=ROOT_SECRET_KEY):
    async def run():
        async with client_of(port, secret) as client:
            return await client.request(route, arguments)

    return asyncio.run(run())


def test_only_the_root_secret_opens_a_session(node):
    for secret in ("wrong-secret", CLUSTER_KEY, post(node, "/keys")["secret_key"]):
        with pytest.raises(BulkRefused, match="not signed with the root secret") as refused:
            call(node.admin_port, "export.open", [TOKEN], secret)
        assert refused.value.status == 403
    assert not (node.data / "catalog/exports" / TOKEN).exists()


def test_session_is_audited(cluster, node):
    call(node.admin_port, "export.close", [TOKEN])

    def is_logged():
        lines = node.log_path.read_text().splitlines()
        return any("admin.action" in line and "bulk.session" in line for line in lines)

    cluster.wait(is_logged, "the audit line")


def test_s3_port_has_no_bulk_channel(node):
    upgrade = (("Connection", "Upgrade"), ("Upgrade", "sos-bulk/1"))
    assert 400 <= request(node, "POST", "/bulk/session", headers=upgrade).status < 600
    with pytest.raises(BulkRefused, match="is not a node"):
        call(node.s3_port, "export.open", [TOKEN])


def test_address_without_a_node_fails_without_retries():
    with pytest.raises(BulkRefused, match="Connection refused"):
        call(free_ports(1)[0], "export.open", [TOKEN])


@pytest.mark.parametrize(
    ("route", "arguments", "status"),
    [
        ("unknown", [], 404),
        ("export.open", ["../current"], 400),
        ("export.close", ["../current"], 400),
        ("export.open", [], 400),
        ("export.rows", [TOKEN, b"x" * 600, bytes(16)], 400),
        ("export.bodies", [TOKEN, [b"short"], 0], 400),
        ("export.bodies", [TOKEN, [], -1], 400),
        ("export.renew", [TOKEN], 410),
    ],
)
def test_invalid_call_is_refused(node, route, arguments, status):
    with pytest.raises(BulkRefused) as refused:
        call(node.admin_port, route, arguments)
    assert refused.value.status == status


def test_refusal_reaches_a_client_that_is_still_sending(node):
    async def run():
        async with client_of(node.admin_port) as client:
            async with client.call("unknown", []) as upload:
                for _ in range(16):
                    await upload.send_bytes(bytes(1 << 20))
                await upload.finish()
                with pytest.raises(BulkRefused, match="404"):
                    await upload.receive()
            assert await client.request_once("export.close", [TOKEN]) == []

    asyncio.run(run())


def test_nothing_passes_in_clear(node):
    secret = post(node, "/keys")["secret_key"].encode()

    async def run():
        async with (
            Relay(node.admin_port).running() as relay,
            client_of(relay.port) as client,
            open_export(client) as export,
        ):
            assert any(secret in row.value for row in await all_rows(export))
            assert sorted((await all_bodies(export)).values()) == sorted(BODIES.values())
        return relay.recorded[UP] + relay.recorded[DOWN]

    traffic = asyncio.run(run())

    assert len(traffic) > 5 << 20
    samples = [body[:32] for body in BODIES.values()]
    for text in (secret, ROOT_SECRET_KEY.encode(), b"secret-name", b"export.", *samples):
        assert text not in traffic


EDITS = {
    "altered": lambda frame: frame[:-1] + bytes([frame[-1] ^ 1]),
    "relabelled as the end": lambda frame: frame[:4] + b"\x04" + frame[5:],
    "repeated": lambda frame: frame + frame,
    "left out": lambda frame: b"",
    "too long": lambda frame: b"\xff" + frame[1:],
    "cut": lambda frame: None,
}


@pytest.mark.parametrize("edit", EDITS)
def test_changed_response_fails_and_is_resumed(node, edit):
    hits = []

    def edit_one_block(direction, number, frame):
        if direction == DOWN and len(frame) > 1 << 20:
            hits.append(number)
            if len(hits) == 2:
                return EDITS[edit](frame)
        return frame

    async def run():
        async with Relay(node.admin_port).running() as relay:
            relay.edit = edit_one_block
            async with (
                client_of(relay.port, retry_s_max=0) as client,
                open_export(client) as export,
            ):
                with pytest.raises(BulkInterrupted):
                    await all_bodies(export)
            async with client_of(relay.port) as client, open_export(client) as export:
                hits.clear()
                assert sorted((await all_bodies(export)).values()) == sorted(BODIES.values())

    asyncio.run(run())
    assert len(hits) > 2


def test_response_without_its_end_is_incomplete(node):
    async def run():
        async with Relay(node.admin_port).running() as relay:
            relay.edit = lambda way, _, frame: None if (way, frame[4]) == (DOWN, 4) else frame
            async with client_of(relay.port) as client:
                with pytest.raises(BulkInterrupted):
                    await client.request_once("export.close", [TOKEN])

    asyncio.run(run())


@pytest.mark.parametrize("edit", ["altered", "left out", "too long"])
def test_changed_call_is_not_run(node, edit):
    async def run():
        async with Relay(node.admin_port).running() as relay, client_of(relay.port) as client:
            relay.edit = lambda way, n, frame: EDITS[edit](frame) if (way, n) == (UP, 0) else frame
            with pytest.raises(BulkInterrupted):
                await client.request_once("export.open", [TOKEN])

    asyncio.run(run())
    assert not (node.data / "catalog/exports" / TOKEN).exists()


def test_recorded_session_cannot_be_replayed(node):
    frames = []

    async def run():
        async with Relay(node.admin_port).running() as relay:
            relay.edit = lambda way, _, frame: (way == UP and frames.append(frame)) or frame
            async with client_of(relay.port) as client:
                await client.request("export.open", [TOKEN])
                await client.request("export.close", [TOKEN])
            relay.edit = lambda way, number, frame: frames[number] if way == UP else frame
            async with client_of(relay.port) as client:
                with pytest.raises(BulkInterrupted):
                    await client.request_once("export.renew", [TOKEN])
        return bytes(relay.recorded[UP])

    upgrade = asyncio.run(run()).split(b"\r\n\r\n")[1] + b"\r\n\r\n"

    with socket.create_connection(("127.0.0.1", node.admin_port), timeout=20) as connection:
        connection.sendall(upgrade)
        assert connection.recv(100).startswith(b"HTTP/1.1 403")
    assert not (node.data / "catalog/exports" / TOKEN).exists()


def test_sessions_leave_room_for_probes(node):
    async def hold(client, opened, done):
        try:
            async with client.call("unknown", []):
                opened.append(True)
                await done.wait()
        except BulkInterrupted as error:
            opened.append(error)

    async def run():
        opened, done = [], asyncio.Event()
        async with client_of(node.admin_port) as client, asyncio.TaskGroup() as group:
            for _ in range(40):
                group.create_task(hold(client, opened, done))
            while len(opened) < 40:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            assert await asyncio.to_thread(node.is_ready)
            done.set()
        return opened

    opened = asyncio.run(run())

    assert opened.count(True) <= 32
    assert all(each is True or "too many transfers" in str(each) for each in opened)
    call(node.admin_port, "export.close", [TOKEN])


def test_rotating_the_root_key_ends_a_session(tmp_path):
    async def run(node):
        async with client_of(node.admin_port) as client, open_export(client) as export:
            await asyncio.to_thread(post, node, "/keys/rotate-root")
            with pytest.raises(BulkRefused, match="revoked or replaced"):
                await all_rows(export)

    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        asyncio.run(run(cluster.nodes[0]))
