"""A node on mergerfs, whose inode numbers change with each mount."""

import shutil
import subprocess
from contextlib import contextmanager

import pytest

from tests.support.cluster.drives import Machine, check, failed_start, write
from tests.support.faults.capabilities import needs
from tests.support.release.fixtures import edit_document

pytestmark = [
    needs("ext4"),  # Its probe mounts a FUSE file system.
    pytest.mark.skipif(not shutil.which("mergerfs"), reason="mergerfs is not installed"),
]


@pytest.fixture
def machine(tmp_path):
    for name in ("a", "b", "pool"):
        (tmp_path / name).mkdir()
    machine = Machine(tmp_path, 1)
    machine.drives = [tmp_path / "pool/data"]
    return machine


@contextmanager
def mounted(directory, inodes):
    """Another ``inodes`` changes all numbers, as a reboot does that reorders the disks."""
    options = f"use_ino,inodecalc={inodes},cache.files=partial,minfreespace=1M"
    branches = f"{directory}/a:{directory}/b"
    subprocess.run(["mergerfs", "-o", options, branches, directory / "pool"], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", directory / "pool"], check=True)


@pytest.mark.parametrize("has_location", [True, False])
def test_only_member_restarts_but_its_copy_needs_rejoin(machine, has_location):
    (data,) = machine.drives
    copy = data.with_name("copy")
    with mounted(machine.directory, "devino-hash"), machine.running():
        machine.wait_ready(1)
        write(machine)
        if not has_location:  # 0.7.0 and older did not record it.
            edit_document(data / "identity", lambda document: document.pop("location"))
        inode = (data / "identity").stat().st_ino
    with mounted(machine.directory, "passthrough"):
        assert (data / "identity").stat().st_ino != inode
        subprocess.run(["cp", "-a", data, copy], check=True)
        assert f"sos rejoin {copy} --moved" in failed_start(machine, copy).stderr
        with machine.running():
            machine.wait_ready(1)
            check(machine)
        assert "from now on" in machine.sos("rejoin", str(copy), "--moved", "--yes").stdout
    # A tool that balances the pool moves the files to another disk.
    for old, new in ("ab", "ba"):
        if (source := machine.directory / old / "copy").exists():
            subprocess.run(["cp", "-a", source, machine.directory / new], check=True)
            shutil.rmtree(source)
    with mounted(machine.directory, "devino-hash"), machine.running("serve", copy):
        machine.wait_ready(1)
        check(machine)


def test_node_with_a_blob_disk_still_needs_rejoin(machine, tmp_path):
    words = (*machine.drives, "--blob-dir", tmp_path / "blobs")
    with mounted(tmp_path, "devino-hash"), machine.running("serve", *words):
        machine.wait_ready(1)
    with mounted(tmp_path, "passthrough"):
        assert "--moved" in failed_start(machine, *words).stderr


def test_members_of_a_cluster_still_need_rejoin(machine, tmp_path):
    drives = Machine(tmp_path, 2)
    drives.drives = [*machine.drives, tmp_path / "pool/second"]
    drives.variables["SOS_ALLOW_TWO_DRIVES"] = "true"
    with mounted(tmp_path, "devino-hash"), drives.running():
        drives.wait_ready(2)
    with mounted(tmp_path, "passthrough"):
        assert "--moved" in failed_start(drives, *drives.drives).stderr
