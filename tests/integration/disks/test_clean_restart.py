"""A restart of all drives compares only those whose files may have changed."""

import json
import os

import pytest

from tests.support.cluster.drives import WAIT_S, Machine
from tests.support.cluster.objects import until


def wait_healthy(machine):
    machine.wait_ready(len(machine.drives))
    until(lambda: machine.status().get("health") == "healthy", "a healthy store", WAIT_S)


def compared_drives(machine):
    lines = machine.log.read_text().splitlines()
    events = [json.loads(line) for line in lines if '"core.resync.started"' in line]
    return {event["member"].partition("@")[0] for event in events if event["full"]}


def blob_files(drive):
    return list(drive.glob("blobs/??/*"))


@pytest.mark.long
@pytest.mark.timeout(400)
def test_only_the_drive_that_lost_a_file_while_stopped_is_compared(tmp_path):
    machine = Machine(tmp_path, 3)
    with machine.running():
        wait_healthy(machine)
        client = machine.client(attempts=5)
        client.create_bucket(Bucket="photos")
        client.put_object(Bucket="photos", Key="a", Body=os.urandom(20_000))
        until(lambda: all(map(blob_files, machine.drives)), "a file on each drive", WAIT_S)
        wait_healthy(machine)
    for path in blob_files(machine.drives[1]):
        path.unlink()

    with machine.running():
        wait_healthy(machine)

        assert blob_files(machine.drives[1])
        assert compared_drives(machine) == {"d2"}


@pytest.mark.long
@pytest.mark.timeout(400)
def test_emptied_files_are_replaced_before_the_store_is_healthy(tmp_path):
    machine = Machine(tmp_path, 3)
    with machine.running():
        wait_healthy(machine)
        client = machine.client(attempts=5)
        client.create_bucket(Bucket="photos")
        client.put_object(Bucket="photos", Key="a", Body=os.urandom(20_000))
        until(lambda: all(map(blob_files, machine.drives)), "a file on each drive", WAIT_S)
        wait_healthy(machine)
    (path,) = blob_files(machine.drives[1])
    content = path.read_bytes()
    path.write_bytes(b"")
    (machine.drives[1] / "blobs" / "clean").unlink()  # A crash leaves no mark.

    with machine.running():
        wait_healthy(machine)

        assert path.read_bytes() == content


def test_single_node_is_healthy_after_a_restart_without_a_comparison(tmp_path):
    machine = Machine(tmp_path, 1)
    compared = "files compared with the catalog"
    with machine.running():
        wait_healthy(machine)  # Without blobs, this does not wait for the comparison.
        until(lambda: compared in machine.sos("status").stdout, "a comparison", WAIT_S)
        assert len(compared_drives(machine)) == 1
        client = machine.client(attempts=5)
        client.create_bucket(Bucket="photos")
        client.put_object(Bucket="photos", Key="a", Body=os.urandom(20_000))

    with machine.running():
        wait_healthy(machine)

        assert not compared_drives(machine)
        assert compared in machine.sos("status").stdout
