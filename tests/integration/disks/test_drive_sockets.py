"""The drives of a store use private sockets, and read each other's files from the page cache."""

import asyncio
import json
import os
import signal
import socket
import subprocess
import sys
import threading
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path

import pytest
import uvloop

from sos.base.crypto.certificates import derive_certificates
from sos.base.errors import BlobLost
from sos.base.limits import MIB
from sos.blob import drive_caches
from sos.blob.rpc.errors import PeerRefused
from sos.host.memory.memory_file import new_memory_file
from sos.host.storage.cached_disk import CachedDisk, CachedFile
from sos.net.local_ports import LocalPorts
from sos.net.private_socket import descriptor_path, open_private_socket
from sos.net.tls_state import Certificates
from tests.support.cluster.blob_nodes import Node, blob, body, until
from tests.support.cluster.drives import Machine, children
from tests.support.faults.capabilities import CHILD_JAIL, needs
from tests.support.faults.drives import Condition, drive_supply

HOST, NOBODY = "127.0.0.1", 65534
DATA = body(3 * MIB + 17)
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs a second user")


def run_drives(path, test):
    """Call ``test`` with two drives of one store, and a member of another machine."""

    async def main():
        async with asyncio.timeout(60), AsyncExitStack() as stack:
            ports = LocalPorts(new_memory_file("ports"))
            stack.callback(os.close, ports.descriptor)
            nodes = [Node(number, path / f"n{number}") for number in (1, 2, 3)]
            for node in nodes:
                stack.push_async_callback(node.close)
            for node in nodes[:2]:
                listener, node.private_address = open_private_socket(str(path))
                stack.callback(os.close, node.private_address)
                ports.publish(HOST, port_of(node), node.private_address)
                node.credentials.local_ports = ports
                await node.start(listener)
            await nodes[2].start()
            await test(*nodes)

    uvloop.run(main())


def port_of(node):
    return int(node.address.address.rpartition(":")[2])


async def is_local(node, peer):
    async with node.peers.call(peer.address, "GET", "/ping") as answer:
        return answer.is_local


@contextmanager
def as_nobody():
    os.seteuid(NOBODY)
    try:
        yield
    finally:
        os.seteuid(0)


async def cached_blob(reader, holder):
    """Store a blob and read it once. Return it, and the starts of the reader's later requests."""
    if not holder.files.home.cached_path:
        pytest.skip("this file system has no cached reads")
    stored, requests, get = await holder.put(blob(1), DATA), [], reader.peers.get
    holder.named.add(blob(1))
    assert await reader.read(stored, [holder]) == DATA

    def recording(peer, blob_id, start, stop, **options):
        requests.append(start)
        return get(peer, blob_id, start, stop, **options)

    reader.peers.get = recording
    return stored, requests


@pytest.fixture
def patient(monkeypatch):
    monkeypatch.setattr(drive_caches, "BUSY_S", 60)


@pytest.mark.parametrize("tls", ["derived", "supplied", "off"])
def test_only_drives_of_one_store_use_the_sockets(tmp_path, tls):
    own = Certificates(*derive_certificates(bytes(32))) if tls == "supplied" else None

    async def test(one, two, remote):
        for node in (one, two, remote):
            node.set_tls(is_enabled=tls != "off", is_required=tls != "off", certificates=own)
        assert await is_local(one, two)
        assert not await is_local(one, remote)
        assert not await is_local(remote, one)
        assert one.credentials.local_ports.connect("other.test", port_of(two)) is None
        written = await one.write(blob(1), DATA, [one, two])
        assert await remote.read(written, [two]) == DATA

    run_drives(tmp_path, test)


def test_drive_needs_the_cluster_key(tmp_path):
    async def test(one, two, _):
        one.set_tls(keys=(b"another key", *one.credentials.state.keys))
        with pytest.raises(PeerRefused, match="cluster key"):
            await one.peers.ping(two.address)

    run_drives(tmp_path, test)


@needs_root
def test_another_user_cannot_connect(tmp_path):
    def reaches(path, user):
        return subprocess.call(["test", "-S", path], user=user, cwd="/") == 0

    async def test(one, *_):
        path = f"/proc/{os.getpid()}/fd/{one.private_address}"
        assert reaches(path, 0)
        assert not reaches(path, NOBODY)
        with socket.socket(socket.AF_UNIX) as sock:
            with as_nobody(), pytest.raises(PermissionError):
                sock.connect(path)
            os.chmod(
                descriptor_path(one.private_address), 0o666
            )  # Only the check of the user is left.
            with as_nobody():
                sock.connect(path)
            sock.setblocking(False)
            with pytest.raises(ConnectionError):
                await asyncio.open_unix_connection(
                    sock=sock.dup(), ssl=one.credentials.client_context(), server_hostname=""
                )

    run_drives(tmp_path, test)


@needs_root
def test_another_user_cannot_pose_as_a_drive(tmp_path):
    async def test(one, two, _):
        listener, address = open_private_socket(str(tmp_path))
        with as_nobody():
            listener.listen()  # This call determines the user that clients see.
        one.credentials.local_ports.publish(HOST, port_of(two), address)
        assert not await is_local(one, two)
        with listener, listener.accept()[0] as accepted:
            assert accepted.recv(1) == b""
        os.close(address)

    run_drives(tmp_path, test)


def open_files():
    return [os.path.realpath(path) for path in Path("/proc/self/fd").iterdir()]


def test_cached_file_is_read_without_its_holder_and_is_not_kept_open(tmp_path, patient):
    async def test(one, two, _):
        stored, requests = await cached_blob(one, two)
        assert await one.read(stored, [two]) == DATA
        assert await one.read(stored, [two], MIB - 5, MIB + 5) == DATA[MIB - 5 : MIB + 5]
        async with await one.reader.open(
            blob_id=blob(1), size_bytes=len(DATA), crc64=stored.crc64, holders=[two.address]
        ):
            assert str(two.file(blob(1))) not in open_files()
        assert requests == []
        with pytest.raises(BlobLost):
            await one.reader.open(
                blob_id=blob(1), size_bytes=len(DATA), crc64=bytes(8), holders=[two.address]
            )

    run_drives(tmp_path, test)


@pytest.mark.parametrize("is_missing", [False, True])
def test_damage_in_a_cached_file_is_reported_by_its_holder(tmp_path, patient, is_missing):
    async def test(one, two, remote):
        stored, requests = await cached_blob(one, two)
        await remote.put(blob(1), DATA)
        with two.file(blob(1)).open("r+b") as file:
            file.seek(MIB + 5)
            file.write(b"damaged")
        if is_missing:
            two.file(blob(1)).unlink()
        assert await one.read(stored, [two, remote]) == DATA
        assert requests == [0 if is_missing else MIB] * 2
        await until(lambda: two.lost == [blob(1)])
        assert not one.lost

    run_drives(tmp_path, test)


@pytest.mark.parametrize("call", ["open", "pread_into", "close"])
def test_hung_call_on_another_drive_stalls_no_read(tmp_path, monkeypatch, call):
    owner = CachedDisk if call == "open" else CachedFile
    original, released, returned = getattr(owner, call), threading.Event(), []

    def hang(*arguments):
        returned.append(released.wait(50))
        return original(*arguments)

    async def test(one, two, _):
        stored, requests = await cached_blob(one, two)
        monkeypatch.setattr(owner, call, hang)
        try:
            for _ in range(10):  # More reads than the reader's own disk has threads.
                assert await one.read(stored, [two]) == DATA
            await one.put(blob(2), b"its own disk still works")
            assert (requests, returned) == ([0] * 10, [])
        finally:
            released.set()
        while requests:
            requests.clear()
            await one.read(stored, [two])

    run_drives(tmp_path, test)


def read_beside_a_hung_drive(directory, kind):
    async def check(drive):
        holder, caches = Node(1, drive.path / "blobs"), drive_caches.DriveCaches()
        await holder.put(blob(1), DATA)
        await holder.close()
        caches.add(holder.id, str(holder.path))
        with holder.file(blob(1)).open("rb") as file:
            file.read()
            assert await caches.read(holder.id, blob(1), 0, MIB)
            os.posix_fadvise(file.fileno(), 0, 2 * MIB, os.POSIX_FADV_DONTNEED)
        drive.set_condition(Condition.HUNG)
        assert await caches.read(holder.id, blob(1), 0, MIB) is None
        assert await caches.read(holder.id, blob(2), 0, MIB) is None
        drive.set_condition(Condition.WORKING)
        return caches

    drive_caches.BUSY_S = 10
    with drive_supply(directory / "images", kind) as new_drive:
        drive = new_drive()
        drive.mount(directory / "drive")
        _still_in_use = asyncio.run(check(drive))
        subprocess.run(["umount", drive.path], check=True)
        drive.path = None


@pytest.mark.parametrize("kind", [pytest.param(one, marks=needs(one)) for one in ("ext4", "xfs")])
def test_reader_leaves_a_hung_drive_to_its_holder_and_lets_it_be_unmounted(tmp_path, kind):
    script = (
        f"from {__name__} import Path, sys, read_beside_a_hung_drive;"
        "read_beside_a_hung_drive(Path(sys.argv[1]), sys.argv[2])"
    )
    subprocess.run([*CHILD_JAIL, sys.executable, "-c", script, tmp_path, kind], check=True)


def connections(machine):
    lines = machine.log.read_text().splitlines()
    events = [json.loads(line) for line in lines if '"transport.connected"' in line]
    return {(event["remote"] == "unix", event["tls"]) for event in events}


def round_trip(machine, bucket):
    client = machine.client(attempts=10)
    client.create_bucket(Bucket=bucket)
    client.put_object(Bucket=bucket, Key="key", Body=DATA)
    assert client.get_object(Bucket=bucket, Key="key")["Body"].read() == DATA


@pytest.mark.long
def test_two_stores_keep_their_sockets_when_supervisors_are_killed(tmp_path):
    (long_path := tmp_path / ("long" * 40)).mkdir()
    machine, neighbor = Machine(long_path, 3), Machine(tmp_path, 3)
    machine.variables |= {"SOS_GATEWAYS": "6", "TMPDIR": str(tmp_path / "missing")}
    with neighbor.running():
        with machine.running(exit_code=-signal.SIGKILL):
            machine.wait_ready(3)
            os.kill(children(machine.process.pid)["sos.d2"], signal.SIGKILL)
            machine.wait_ready(4)
            round_trip(machine, "before")
            assert connections(machine) == {(True, False)}
            machine.process.kill()
        with machine.running():
            for one in (machine, neighbor):
                one.wait_ready(3)
                round_trip(one, "after")
                assert connections(one) == {(True, False)}


@needs("jail")
def test_drives_use_tls_if_only_the_drives_are_writable(tmp_path):
    machine = Machine(tmp_path, 3)
    machine.variables["TMPDIR"] = "/dev/shm"
    script = 'mount -t tmpfs -o ro none /dev/shm && exec "$@"'
    with machine.running(prefix=("unshare", "--mount", "sh", "-c", script, "sh")):
        machine.wait_ready(3)
        machine.wait_for("make /dev/shm or TMPDIR writable")
        round_trip(machine, "photos")
        assert connections(machine) == {(False, True)}
