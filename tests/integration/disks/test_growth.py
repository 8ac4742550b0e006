"""A single node's directory becomes the first of several drives."""

import os
import shutil
import signal
from contextlib import ExitStack, chdir

import pytest

from tests.support.cluster.drives import (
    WAIT_S,
    Machine,
    check,
    failed_start,
    voters,
    wait_for_replication,
    wait_in_sync,
    write,
)
from tests.support.cluster.nodes import free_ports
from tests.support.cluster.objects import until
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.faults.capabilities import needs
from tests.support.faults.points import armed
from tests.support.faults.tmpfs import small_disk


def empty_drives(directory, count):
    machine = Machine(directory, count)
    for drive in machine.drives:
        drive.mkdir()
    return machine


def test_growth_survives_a_crash_at_each_step_and_then_the_loss_of_the_first_drive(tmp_path):
    machine = empty_drives(tmp_path, 3)
    first = machine.drives[0]
    with machine.running("serve", first):
        machine.wait_ready(1)
        write(machine)
    for point in ("grow.checked", "grow.recorded"):
        assert not (first / "drives.json").exists()
        crashed = failed_start(machine, *machine.drives, SOS_FAILPOINTS=armed(f"{point}=kill"))
        assert crashed.returncode == -signal.SIGKILL, crashed
    assert "give all their paths" in failed_start(machine, first).stderr
    told = tmp_path / "told"
    machine.variables["SOS_FAILPOINTS"] = armed(f"grow.replicas_set=kill;told={told}")
    with machine.running():
        until(told.exists, "the crash between the two settings", WAIT_S)
    del machine.variables["SOS_FAILPOINTS"]
    with machine.running():
        wait_for_replication(machine, replicas=3, erasure="2+1", under_replicated_blobs=0)
        assert voters(machine) == ["d2", "d3", "n1"]
    shutil.rmtree(first)
    with machine.running():
        machine.wait_ready(2)
        check(machine)


@pytest.mark.long
@pytest.mark.timeout(600)
def test_node_of_0_9_0_with_its_own_settings_grows_to_five_drives(tmp_path, tmp_path_factory):
    machine = empty_drives(tmp_path, 5)
    node, blobs, ca = machine.drives[3], tmp_path / "blobs", tmp_path / "ca.crt"
    blobs.mkdir()
    machine.variables["SOS_MASTER_KEY"] = "ab" * 32
    flags = ("--name", "d2", "--https", "true", "--blob-dir", blobs)
    (port,) = free_ports(1, in_a_row=2)
    with (
        chdir(checkout(RELEASE_0_9_0, tmp_path_factory.mktemp("old"))),
        machine.running(
            *("serve", node, *flags, "--listen", f"127.0.0.2:{port}"),
            prefix=("env", f"SOS_CLUSTER_KEY={'k' * 32}"),
        ),
    ):
        machine.wait_ready(1)
        machine.wait_for("node_tls.required")
        shutil.copy(node / "tls/ca.crt", ca)
        write(machine, ca=ca)
        s3, body = machine.client(attempts=10, ca=ca), os.urandom(100_000)
        s3.put_bucket_versioning(Bucket="photos", VersioningConfiguration={"Status": "Enabled"})
        put = s3.put_object(Bucket="photos", Key="v", Body=body, ServerSideEncryption="AES256")
        for words in (("user", "create", "alice"), ("snapshot", "create", "photos", "before")):
            assert (done := machine.sos(*words)).returncode == 0, done
    with machine.running("serve", *machine.drives, *flags):
        wait_for_replication(machine, replicas=3, erasure="3+2", under_replicated_blobs=0)
        assert voters(machine) == ["d1", "d2", "d3", "d4", "d5"]
    shutil.rmtree(node)
    shutil.rmtree(blobs)
    with machine.running("serve", *machine.drives, *flags):
        machine.wait_ready(4)
        check(machine, ca=ca)
        got = s3.get_object(Bucket="photos", Key="v", VersionId=put["VersionId"])
        assert got["Body"].read() == body
        assert "alice" in machine.sos("user", "list").stdout
        assert "before" in machine.sos("snapshot", "list", "photos").stdout


def test_refused_growth_leaves_a_single_node_that_minio_server_then_grows(tmp_path):
    machine = empty_drives(tmp_path, 3)
    first, second, third = machine.drives
    machine.variables |= {"MINIO_ROOT_USER": "admin", "MINIO_ROOT_PASSWORD": "long-password"}
    machine.variables["SOS_MASTER_KEY"] = "ab" * 32
    with machine.running("minio", "server", first):
        machine.wait_ready(1)
        write(machine)
    for words, variables, reason in (
        ((), {}, "--allow-two-drives true"),
        ((tmp_path / "typo",), {}, "typo does not exist"),
        ((third, "--region", "other"), {}, "formed with region"),
        ((third,), {"SOS_MASTER_KEY": "cd" * 32}, "master key"),
    ):
        assert reason in failed_start(machine, first, second, *words, **variables).stderr
        assert not [*first.glob("drives.*"), *second.iterdir(), *third.iterdir()]
    machine.variables["SOS_ALLOW_TWO_DRIVES"] = "true"
    with machine.running("minio", "server", second, first):
        wait_in_sync(machine, 2)
        check(machine)
    (first / "drives.json").unlink()
    assert "its cluster has other members" in failed_start(machine, first, third).stderr


@needs("tmpfs")
def test_bare_mount_points_need_confirmation_and_later_mounts_are_said_to_hide_drives(tmp_path):
    machine = empty_drives(tmp_path, 3)
    first, *others = machine.drives
    with small_disk(first, 1 << 30):
        with machine.running("serve", first):
            machine.wait_ready(1)
            write(machine)
        refusal = failed_start(machine, *machine.drives).stderr
        assert not (first / "drives.json").exists()
        for path in others:
            assert f"touch {path}/use-this-drive" in refusal
            (path / "use-this-drive").touch()
        with machine.running():
            wait_in_sync(machine, 3)
        with ExitStack() as stack:
            for path in others:
                stack.enter_context(small_disk(path, 1 << 30))
            stack.enter_context(machine.running())
            drives = until(lambda: machine.status().get("drives"), "the drives", WAIT_S)
            assert [drive["state"] for drive in drives[1:]] == ["hidden", "hidden"]
            text = " ".join(machine.sos("status").stdout.split())
            assert "unmount" in text
            assert "sos recover" not in text
        with machine.running():
            machine.wait_ready(3)
            check(machine)
