"""--master-key-command on real nodes: how often it runs, and what works while it fails."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.cluster import drives
from tests.support.cluster.master_keys import (
    NEW_ID,
    NEW_KEY,
    OLD_ID,
    KeyProgram,
    files_with,
    give_keys,
    keys_of,
)
from tests.support.cluster.node_tls import restart, wait_required
from tests.support.cluster.nodes import MASTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import until
from tests.support.cluster.operator import refusal, run, run_json, run_process, s3_client
from tests.support.s3 import conversion

TOKEN = "hvs.a-secret-token"
FAILURE = f'echo {NEW_KEY}; echo "$1" {NEW_KEY} >&2; exit 3'
ROTATE = ("master-key", "rotate")


def give_program(node, directory):
    program = KeyProgram(directory / f"{node.name}-keys", MASTER_KEY)
    node.flags += ["--master-key-command", f"{program.command} {TOKEN}"]
    return program


def write(client):
    client.create_bucket(Bucket="bucket")
    client.put_object(Bucket="bucket", Key="key", Body=b"body", ServerSideEncryption="AES256")


def read(client):
    return client.get_object(Bucket="bucket", Key="key")["Body"].read()


def test_rotation_runs_each_command_once_and_names_the_member_that_fails(tmp_path):
    with Cluster(tmp_path) as cluster:
        first, second, with_file = cluster.nodes
        own = give_program(first, tmp_path)
        other = give_program(second, tmp_path)
        give_keys(with_file, MASTER_KEY)
        cluster.start()
        write(s3_client(first))
        wait_required(cluster)
        # Each node now stores the cluster key, wrapped by its newest master key.
        run_json(first, "cluster", "rotate-key", "--new-key-file", str(tmp_path / "cluster-key"))
        run(first, "doctor")
        assert (own.runs(), other.runs()) == (1, 1)
        assert "has no new master key" in refusal(first, *ROTATE)

        give_keys(with_file, MASTER_KEY, NEW_KEY)
        own.prints(MASTER_KEY, NEW_KEY)
        other.write(FAILURE)
        failure = f"--master-key-command {other.path}: exited with 3"
        assert f"n2: {failure}" in refusal(first, *ROTATE)
        assert failure in run(second, "doctor").stdout
        other.prints(NEW_KEY)
        assert f"did not print master key {OLD_ID}" in refusal(first, *ROTATE)
        other.prints(MASTER_KEY)
        assert f"n2 does not have key {NEW_ID}" in refusal(first, *ROTATE)
        assert keys_of(second)["current"] == OLD_ID
        assert read(s3_client(second)) == b"body"

        other.prints(MASTER_KEY, NEW_KEY)
        assert run_json(with_file, *ROTATE)["removable"] == [OLD_ID]
        assert (own.runs(), other.runs()) == (6, 6)
        assert second.status()["warnings"] == []
        other.prints(NEW_KEY)
        restart(cluster, second)
        for node in cluster.nodes:
            assert read(s3_client(node)) == b"body"
            for secret in (MASTER_KEY, NEW_KEY, TOKEN):
                assert files_with(node, secret) == []


@pytest.mark.parametrize("flags", [[], ["--single-process=true"]], ids=["supervised", "single"])
def test_restarted_processes_have_the_rotated_key_while_the_command_fails(tmp_path, flags):
    gate = tmp_path / "disk-is-full"
    failpoints = {"SOS_FAILPOINTS": f"journal.append.before_sync=enospc@{gate}"}
    with Cluster(tmp_path, count=1, flags=flags, environment=failpoints) as cluster:
        (node,) = cluster.nodes
        program = give_program(node, tmp_path)
        cluster.start()
        write(s3_client(node))
        program.prints(MASTER_KEY, NEW_KEY)
        assert run_json(node, *ROTATE)["current"] == NEW_ID
        program.write(FAILURE)

        if not flags:
            os.kill(node.children()["gateway-0"], signal.SIGKILL)
            until(lambda: node.log_path.read_text().count('"gateway.ready"') == 2, "a restart", 30)
            assert read(s3_client(node)) == b"body"
        gate.touch()
        run(node, "key", "create")
        until(lambda: "no space is left" in node.log_path.read_text(), "the node stops", 30)
        gate.unlink()
        cluster.wait_ready()
        assert read(s3_client(node)) == b"body"
        assert program.runs() == 2


def test_node_serves_and_stops_while_the_command_hangs(tmp_path):
    with Cluster(tmp_path, count=1) as cluster, ThreadPoolExecutor() as pool:
        (node,) = cluster.nodes
        program = give_program(node, tmp_path)
        cluster.start()
        program.write("exec sleep 60")
        admin = f"--admin=127.0.0.1:{node.admin_port}"
        rotation = pool.submit(run_process, [*ROTATE, admin], SOS_ROOT_SECRET_KEY=ROOT_SECRET_KEY)
        until(lambda: program.runs() == 2, "the command runs", 30)
        write(s3_client(node))
        assert not rotation.done()
        assert cluster.stop_node(node, deadline_s=10) == 0
        assert rotation.result().returncode != 0
        assert "Traceback" not in node.log_path.read_text()


def test_drives_of_a_minio_server_share_one_run(tmp_path):
    machine = drives.Machine(tmp_path, 3)
    program = KeyProgram(tmp_path / "keys", MASTER_KEY)
    machine.variables |= {
        "SOS_MASTER_KEY_COMMAND": program.command,
        "MINIO_ROOT_USER": ROOT_ACCESS_KEY,
        "MINIO_ROOT_PASSWORD": ROOT_SECRET_KEY,
        "MINIO_KMS_AUTO_ENCRYPTION": "on",
    }
    with machine.running("minio", "server", *machine.drives):
        machine.wait_ready(3)
        drives.write(machine)
        assert program.runs() == 1
        program.prints(MASTER_KEY, NEW_KEY)
        assert f"key {OLD_ID} can be removed" in machine.sos(*ROTATE).stdout

        program.write(FAILURE)
        os.kill(machine.processes("d2")["sos.core"], signal.SIGKILL)
        machine.wait_ready(4)
        drives.wait_in_sync(machine, 3)
        drives.check(machine)
        assert program.runs() == 2


def test_restore_takes_the_command_as_a_flag_or_a_variable(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        program = give_program(node, tmp_path)
        cluster.start()
        run_json(node, "backup", "create", str(tmp_path / "backup"), "--no-encryption")

    def restore(name, *flags, **variables):
        words = ["restore", str(tmp_path / "backup"), "--data", str(tmp_path / name), *flags]
        return run_process(words, **variables)

    flag = f"--master-key-command={program.command} {TOKEN}"
    variable = {"SOS_MASTER_KEY_COMMAND": program.command}
    assert restore("by-flag", flag).returncode == restore("by-variable", **variable).returncode == 0
    program.write(f"echo {NEW_KEY}")
    for done in (restore("wrong", flag), restore("wrong", **variable)):
        assert f"needs master key {OLD_ID}" in done.stderr
    program.write(FAILURE)
    for done, cause in (
        (restore("refused", flag), f"{program.path}: exited with 3"),
        (restore("refused", "--master-key-command="), "is empty"),
        (restore("refused", flag, f"--master-key-file={program.path}"), "give one of them"),
        (restore("refused", SOS_MASTER_KEY=MASTER_KEY, **variable), "unset one"),
    ):
        assert (done.returncode, cause in done.stderr) == (2, True), done.stderr
        assert TOKEN not in done.stderr
        assert NEW_KEY not in done.stderr
    assert not (tmp_path / "refused").exists()


def test_conversion_of_a_minio_volume_runs_the_command_once(tmp_path):
    written = conversion.stopped_volume(tmp_path, conversion.fill_small)
    server = conversion.Server(tmp_path, written.drives)
    program = KeyProgram(tmp_path / "keys", MASTER_KEY)
    variables = {"SOS_MASTER_KEY_COMMAND": program.command, "MINIO_KMS_AUTO_ENCRYPTION": "on"}
    with server.serving(**variables) as client:
        assert client.get_object(Bucket="photos", Key="cat")["ServerSideEncryption"]
    assert program.runs() == 1
