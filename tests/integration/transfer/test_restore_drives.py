"""`sos restore` onto several drives."""

import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from base64 import b64encode
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from sos.base.features import LEVEL_SERVED_MIN
from sos.base.limits import KIB, MIB
from tests.support.cluster import backups, nodes
from tests.support.cluster.drives import WAIT_S, Machine
from tests.support.cluster.encryption import SSE_S3
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import content, until
from tests.support.cluster.operator import s3_client
from tests.support.cluster.restores import (
    LARGE,
    SMALL,
    admin_of,
    back_up,
    damaged_copy,
    fill,
    sos,
    sos_json,
    versions,
)
from tests.support.faults import tmpfs
from tests.support.faults.capabilities import needs
from tests.support.faults.points import armed
from tests.support.release.fixtures import Fixture, Questioner

pytestmark = pytest.mark.timeout(600)

MASTER_KEY = content("master key", 32)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """A backup of an encrypting single node."""
    directory = tmp_path_factory.mktemp("original")
    with Cluster(directory, count=1, environment={"SOS_MASTER_KEY": MASTER_KEY.hex()}) as cluster:
        (node,) = cluster.nodes
        cluster.start(ready_s=WAIT_S)
        s3 = s3_client(node)
        fill(s3, "data")
        until(lambda: node.status()["master_key"]["current"], "the key is in use", WAIT_S)
        s3.put_object(Bucket="data", Key="secret", Body=content("secret", 40 * KIB), **SSE_S3)
        create = ("backup", "create", directory / "backup", "--no-encryption", *admin_of(node))
        variables = backups.environment({"SOS_BACKUP_PASSPHRASE": ""})
        command = [sys.executable, "-m", "sos", *create]
        subprocess.run(command, cwd=node.program, env=variables, check=True)
        return SimpleNamespace(backup=directory / "backup", versions=versions(s3, "data"))


def new_machine(directory, count=3):
    directory.mkdir(exist_ok=True)
    machine = Machine(directory, count)
    machine.variables["SOS_MASTER_KEY"] = MASTER_KEY.hex()
    return machine


def restore_words(backup, machine):
    return "restore", backup, "--data", f"{machine.directory}/d{{1...{len(machine.drives)}}}"


def restore(backup, machine, *flags, code=0, **variables):
    done = sos(*restore_words(backup, machine), *flags, **machine.variables | variables)
    assert done.returncode == code, done.stdout + done.stderr
    return done


def start_as_printed(machine, done):
    assignments, words = re.search(r"^  (.*?)sos (.*)", done.stdout, re.MULTILINE).groups()
    machine.variables |= dict(word.split("=") for word in shlex.split(assignments))
    return machine.running(*shlex.split(words))


def store_commands(machine):
    """Return the command lines of the processes that serve the machine's drives."""
    found = []
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            if f"serve\0{machine.drives[0]}\0" in (line := os.fsdecode(file.read_bytes())):
                found.append(line)
    return found


def test_restored_drives_start_in_minio_mode_and_survive_a_loss_at_once(original, tmp_path):
    machine = Machine(tmp_path, 3)
    machine.variables |= {
        "MINIO_ROOT_USER": ROOT_ACCESS_KEY,
        "MINIO_ROOT_PASSWORD": ROOT_SECRET_KEY,
        "MINIO_KMS_SECRET_KEY": f"key:{b64encode(MASTER_KEY).decode()}",
        "MINIO_ADDRESS": machine.variables.pop("SOS_S3"),
        "MINIO_CONSOLE_ADDRESS": machine.variables["SOS_ADMIN"],
    }

    done = restore(original.backup, machine)

    assert not store_commands(machine)
    assert "sos minio server" in done.stdout
    assert sos("verify", *machine.drives).returncode == 0
    shutil.rmtree(machine.drives[0])
    with start_as_printed(machine, done):
        machine.wait_ready(2)
        assert versions(machine.client(attempts=5), "data") == original.versions
        assert machine.status()["replication"]["erasure"] == "2+1"


def test_backup_of_an_older_release_is_migrated_on_the_drives(tmp_path):
    fixture, machine = Fixture("0.6.0", tmp_path), new_machine(tmp_path / "drives")
    machine.variables["SOS_MASTER_KEY"] = nodes.MASTER_KEY
    with fixture.own_time() as clock:
        machine.variables |= clock

        done = restore(tmp_path / "backup", machine)

        with start_as_printed(machine, done):
            machine.wait_ready(3)
            assert machine.status()["level"] == LEVEL_SERVED_MIN
            node = SimpleNamespace(endpoint=f"http://127.0.0.1:{machine.s3_port}")
            answers = fixture.manifest["answers"]["basics"]
            reads = [row for row in answers if "get_object" in row[0] and "Body" in row[1]]
            assert reads
            with Questioner(node, fixture.manifest["credentials"]) as questioner:
                for question, answer in reads:
                    assert questioner.ask(question)["Body"] == answer["Body"]


@pytest.mark.long
def test_drives_are_restored_beside_their_running_original(tmp_path):
    old, new = new_machine(tmp_path / "old"), new_machine(tmp_path / "new", 4)
    backup, passphrase = tmp_path / "backup", {"SOS_BACKUP_PASSPHRASE": "a long passphrase"}
    new.variables["SOS_LISTEN"] = old.variables["SOS_LISTEN"]
    with old.running():
        old.wait_ready(3)
        fill(old.client(), "data")
        until(lambda: old.status()["replication"]["erasure"] == "2+1", "a scheme is set", WAIT_S)
        create = ("backup", "create", backup, "--data", old.drives[0])
        sos_json(*create, SOS_ROOT_SECRET_KEY="", **passphrase)
        flags = [f"--data={drive}" for drive in new.drives]

        done = sos("restore", backup, *flags, **old.variables, **passphrase)

        assert done.returncode == 0, done.stderr
        assert "sos cluster set" not in done.stdout + done.stderr
        with start_as_printed(new, done):
            new.wait_ready(4)
            assert versions(new.client(), "data") == versions(old.client(), "data")
            until(lambda: new.status()["health"] == "healthy", "the store is healthy", WAIT_S)
            until(
                lambda: {row["s3"] for row in new.status()["members"]} == {new.variables["SOS_S3"]},
                "the leader has recorded each drive's new S3 address",
                WAIT_S,
            )


@pytest.mark.long
def test_interrupted_restore_serves_nothing_and_continues(original, tmp_path):
    machine = new_machine(tmp_path)

    def kill_at(point):
        restore(original.backup, machine, code=-signal.SIGKILL, SOS_FAILPOINTS=armed(point))
        until(lambda: not store_commands(machine), "no process is left", WAIT_S)

    def check_refused(*paths):
        with machine.running("serve", *paths, exit_code=2):
            machine.process.wait(WAIT_S)
        assert "unfinished restore" in machine.log.read_text()

    kill_at("restore.before_complete=kill")
    check_refused(*machine.drives)
    command = [sys.executable, "-m", "sos", *restore_words(original.backup, machine)]
    with subprocess.Popen(command, env=machine.variables) as process:
        try:
            until(lambda: store_commands(machine), "the store starts", WAIT_S)
            process.send_signal(signal.SIGSTOP)
            until((machine.drives[2] / "root-keys").exists, "the store has grown", WAIT_S)
            assert "another restore" in restore(original.backup, machine, code=2).stderr
            port = re.search(r"--s3=127.0.0.1:(\d+)", store_commands(machine)[0])[1]
            with socket.create_connection(("127.0.0.1", int(port)), timeout=3) as client:
                client.sendall(b"GET / HTTP/1.1\r\nHost: sos\r\n\r\n")
                with pytest.raises(TimeoutError):
                    client.recv(1)
        finally:
            process.send_signal(signal.SIGINT)
            process.send_signal(signal.SIGCONT)
    assert (process.returncode, store_commands(machine)) == (130, [])
    kill_at("restore.missing.sent=kill:3")
    check_refused(*machine.drives[1:])
    assert "is unfinished" in restore(original.backup, new_machine(tmp_path, 2), code=2).stderr
    kill_at("restore.drive.released=kill")

    with start_as_printed(machine, restore(original.backup, machine)):
        machine.wait_ready(3)
        assert versions(machine.client(), "data") == original.versions


@pytest.mark.parametrize(("count", "bodies"), [(2, [LARGE]), (3, [LARGE, SMALL])])
def test_damaged_backup_needs_skip_damaged(original, tmp_path, count, bodies):
    machine = new_machine(tmp_path, count)
    damaged = damaged_copy(original.backup, tmp_path / "damaged", *bodies)
    assert "--skip-damaged" in restore(damaged, machine, code=1).stderr

    result = sos_json(*restore_words(damaged, machine), "--skip-damaged", **machine.variables)

    assert sorted(row["key"] for row in result["omitted"]) == ["big", "doc"][: len(bodies)]
    assert result["lost_count"] == len(bodies)


def test_mistakes_are_refused_before_the_first_write(original, tmp_path):
    machine = new_machine(tmp_path)
    first, second, third = machine.drives

    def refusal(*flags, **variables):
        before = set(tmp_path.rglob("*"))
        done = restore(original.backup, machine, *flags, code=2, **variables)
        assert set(tmp_path.rglob("*")) == before
        return done.stderr

    assert "needs master key" in refusal(SOS_MASTER_KEY="")
    assert "needs master key" in refusal(SOS_MASTER_KEY=content("other", 32).hex())
    assert "not to several drives" in refusal("--metadata-only")
    assert "--listen" in refusal("--listen", "127.0.0.1:port")
    first.mkdir()
    second.mkdir()
    assert f"{third} does not exist" in refusal()
    third.symlink_to(first)
    assert "overlap" in refusal()
    third.unlink()
    (third / "photos").mkdir(parents=True)
    assert "is not empty" in refusal()


@needs("tmpfs")
@pytest.mark.long
def test_backup_that_is_larger_than_a_drive_fits_as_fragments(tmp_path):
    bodies = {f"k{number}": content(f"k{number}", 4 * MIB) for number in range(50)}
    backup, machine = tmp_path / "backup", Machine(tmp_path, 4)
    with backups.unstarted_node(tmp_path / "original") as cluster:
        cluster.start(ready_s=WAIT_S)
        s3 = s3_client(cluster.nodes[0])
        s3.create_bucket(Bucket="bulk")
        for key, body in bodies.items():
            s3.put_object(Bucket="bulk", Key=key, Body=body)
        back_up(cluster.nodes[0], backup)
    with ExitStack() as stack:
        for drive in machine.drives:
            drive.mkdir()
            stack.enter_context(tmpfs.small_disk(drive, 128 * MIB))
        for too_small in (Machine(tmp_path, 2), Machine(machine.drives[0], 4)):
            assert "larger drives" in restore(backup, too_small, code=1).stderr
            assert not list(machine.drives[0].iterdir())

        with start_as_printed(machine, restore(backup, machine, SOS_TEST_UNLINK_DELAY_S="3")):
            machine.wait_ready(4)
            s3 = machine.client()
            for key, body in bodies.items():
                assert s3.get_object(Bucket="bulk", Key=key)["Body"].read() == body
            assert machine.status()["replication"]["erasure_after_s"] == 600
            assert machine.status()["replication"]["encodes_on_arrival"]
