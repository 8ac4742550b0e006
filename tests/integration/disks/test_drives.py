"""`sos serve` with several drives keeps one address working while drives fail and return."""

import http.client
import os
import shutil
import signal
import socket
from contextlib import closing

import pytest
from botocore.exceptions import ClientError

from sos.base.errors import EXIT_DISK
from sos.blob.ids import is_fragment_id
from sos.node.drives.files import write_record
from sos.node.drives.layout import Drive, Layout, Mount, Record
from tests.support.cluster import shell
from tests.support.cluster.drives import (
    WAIT_S,
    Machine,
    check,
    wait_for_replication,
    wait_in_sync,
    write,
)
from tests.support.cluster.objects import until


def test_store_starts_without_its_first_drive_and_rebuilds_it(tmp_path):
    machine = Machine(tmp_path, 3)
    first = machine.drives[0]
    with machine.running():
        machine.wait_ready(3)
        machine.wait_for("share a disk")
        write(machine)
        wait_for_replication(machine, replicas=3, erasure="2+1")
    keys = (first / "root-keys").read_text()
    shutil.rmtree(first)
    with machine.running():
        machine.wait_ready(2)
        check(machine)
        until(lambda: "photos" in machine.sos("bucket", "list").stdout, "a command", WAIT_S)
        assert not first.exists()
        first.mkdir()
        machine.wait_ready(3)
        until(lambda: (first / "root-keys").read_text() == keys, "the root keys", WAIT_S)
    assert (first / "drives.json").stat().st_mode & 0o077 == 0


@pytest.mark.long
def test_encoded_objects_survive_the_loss_of_each_drive_in_turn(tmp_path):
    machine = Machine(tmp_path, 4)
    with machine.running("serve", *machine.drives[:3]):
        machine.wait_ready(3)
        write(machine)
        assert machine.sos("cluster", "set", "erasure-after", "1s").returncode == 0
        wait_for_replication(machine, encoded_blobs=1)
    machine.drives[3].mkdir()
    with machine.running("serve", *reversed(machine.drives)):
        for rebuilt, drive in enumerate(machine.drives):
            machine.wait_ready(4 + rebuilt)
            wait_in_sync(machine, 4)
            until(lambda: machine.sos("status").stdout.startswith("healthy"), "repair", WAIT_S)
            drive.rename(drive.with_suffix(".lost"))
            machine.wait_for(f"{drive} does not exist")
            check(machine)
            drive.mkdir()


@pytest.mark.long
def test_clients_of_a_blocked_drive_are_reset_and_reach_another(tmp_path):
    machine = Machine(tmp_path, 3)
    with machine.running():
        machine.wait_ready(3)
        write(machine)
        blocked, *others = (machine.processes(drive.name) for drive in machine.drives)
        with closing(http.client.HTTPConnection("127.0.0.1", machine.s3_port, WAIT_S)) as client:
            for node in others:  # Only the first drive can accept this connection.
                os.kill(node["sos.gateway"], signal.SIGSTOP)
            client.request("GET", "/_sos/healthz")
            client.getresponse().read()
            for node in others:
                os.kill(node["sos.gateway"], signal.SIGCONT)
            for pid in blocked.values():
                os.kill(pid, signal.SIGSTOP)
            with pytest.raises(ConnectionResetError):
                client.sock.recv(1, socket.MSG_PEEK)
        check(machine)
        assert "photos" in machine.sos("bucket", "list").stdout
        for pid in blocked.values():
            os.kill(pid, signal.SIGCONT)
        wait_in_sync(machine, 3)


@pytest.mark.long
def test_minio_server_keeps_its_authority_and_changes_its_password_without_a_drive(tmp_path):
    machine, ca = Machine(tmp_path, 3), tmp_path / "ca.crt"
    machine.variables |= {"MINIO_ROOT_USER": "admin", "MINIO_ROOT_PASSWORD": "first password"}
    machine.variables |= {"SOS_HTTPS": "true"}
    command = ("minio", "server", f"{tmp_path}/d{{1...3}}", "--certs-dir", tmp_path)
    with machine.running(*command):
        machine.wait_ready(3)
        shutil.copy(machine.drives[0] / "tls/ca.crt", ca)
        write(machine, ca=ca)
        old = machine.client(attempts=10, ca=ca)
    shutil.rmtree(machine.drives[0])
    machine.variables["MINIO_ROOT_PASSWORD"] = "second password"
    with machine.running(*command):
        machine.wait_ready(2)
        until(lambda: "second" in (machine.drives[1] / "root-keys").read_text(), "keys", WAIT_S)
        check(machine, ca=ca)
        with pytest.raises(ClientError, match="SignatureDoesNotMatch"):
            old.list_buckets()
        assert "photos" in machine.sos("bucket", "list").stdout
        assert "history of photos" in machine.sos("bucket", "history", "photos").stdout
        for data in (machine.drives[2], command[2]):
            for line in ("bucket show photos", "snapshot list photos"):
                done = shell.run(f"{line} --data {data}", default_port=machine.s3_port + 1)
                assert (done.code, done.err) == (0, "")


@pytest.mark.long
def test_one_of_two_drives_serves_after_a_recovery(tmp_path):
    machine = Machine(tmp_path, 2)
    with machine.running():
        machine.wait_for("one of two is no majority")
        machine.wait_ready(2)
        write(machine)
    shutil.rmtree(machine.drives[0])
    assert machine.sos("recover", machine.drives[1], "--only", "d2", "--yes").returncode == 0
    with machine.running():
        machine.wait_ready(1)
        check(machine)
        machine.drives[0].mkdir()
        wait_in_sync(machine, 2)


@pytest.mark.long
def test_drive_that_is_emptied_while_it_runs_is_rebuilt(tmp_path):
    machine = Machine(tmp_path, 3)
    with machine.running():
        machine.wait_ready(3)
        write(machine)
        for entry in sorted(machine.drives[1].iterdir()):
            entry.rename(tmp_path / f"lost-{entry.name}")
        machine.wait_ready(4)
        check(machine)


@pytest.mark.long
def test_files_that_a_node_writes_to_its_emptied_drive_do_not_stop_the_rebuild(tmp_path):
    machine = Machine(tmp_path, 3)
    drive = machine.drives[1]
    with machine.running():
        machine.wait_ready(3)
        write(machine)
        until((drive / "node-tls").exists, "the node's TLS state", WAIT_S)
    lost = drive.rename(tmp_path / "lost")
    drive.mkdir()
    for name in ("node-tls", "peers", "addresses", "usage_records"):
        shutil.copy(lost / name, drive)
    (drive / "peers.tmp").touch()
    with machine.running():
        machine.wait_ready(2)
        assert "holds other data" not in machine.log.read_text()
        machine.wait_ready(3)
        check(machine)


@pytest.mark.long
def test_store_on_bare_mount_points_stops_when_the_drives_are_mounted(tmp_path):
    machine = Machine(tmp_path, 2)
    drives = tuple(Drive(path=str(path), mount=Mount()) for path in machine.drives)
    real = Layout(store_id="real", cluster_key="", listen="", founders=2, drives=drives)
    with machine.running(exit_code=EXIT_DISK):
        machine.wait_ready(2)
        write(machine)
        for index, drive in enumerate(machine.drives):
            (mounted := drive.with_suffix(".real")).mkdir()
            write_record(Record(index=index, layout=real), str(mounted))
            drive.rename(drive.with_suffix(".hidden"))
            mounted.rename(drive)
        until(lambda: "another store" in machine.log.read_text(), "the inspection", WAIT_S)
        assert "empty it" not in machine.log.read_text()
        machine.process.wait(WAIT_S)
    assert [os.listdir(drive) for drive in machine.drives] == [["drives.json"]] * 2


@pytest.mark.long
def test_retired_drive_is_not_started_again(tmp_path):
    machine = Machine(tmp_path, 4)
    with machine.running():
        machine.wait_ready(4)
        write(machine)
        assert machine.sos("member", "remove", "d4").returncode == 0
        machine.wait_for("leave it out at the next start")
        check(machine)
        assert machine.log.read_text().count('"drive.starting"') == 4


def test_bodies_of_8_mib_are_encoded_on_arrival_with_1_gib_for_four_drives(tmp_path):
    machine = Machine(tmp_path, 4)
    machine.variables["SOS_MEMORY_BYTES"] = str(1 << 30)
    body = os.urandom(8 << 20)

    def is_encoded_by_put():
        before = set(tmp_path.glob("d?/blobs/??/*"))
        client.put_object(Bucket="photos", Key=str(len(before)), Body=body)
        added = set(tmp_path.glob("d?/blobs/??/*")) - before
        return [is_fragment_id(bytes.fromhex(path.name)) for path in added] == [True] * 3

    with machine.running():
        machine.wait_ready(4)
        wait_for_replication(machine, encodes_on_arrival=True, is_indexing=False)
        client = machine.client(attempts=10)
        client.create_bucket(Bucket="photos")
        until(is_encoded_by_put, "no drive lags, and a body gets only fragments", 60)
