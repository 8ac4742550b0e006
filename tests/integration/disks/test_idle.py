"""An idle store writes nothing to its drives, and still notices when one of them fails."""

import json
import os
import re
import subprocess
import time
from pathlib import Path
from urllib.request import urlopen

from sos.base.errors import EXIT_DISK
from tests.support.cluster.disks import QUIET_S, assert_writes_end
from tests.support.cluster.drives import WAIT_S, Machine, check, wait_for_replication, write
from tests.support.cluster.objects import until
from tests.support.cluster.usage import console_of, usage
from tests.support.faults.capabilities import needs, run_in_jail
from tests.support.faults.drives import Condition, drive_supply


def test_idle_node_writes_neither_to_its_directory_nor_to_its_blob_disk(tmp_path):
    machine = Machine(tmp_path, 2)
    machine.variables["SOS_GATEWAYS"] = "2"
    data, disk = machine.drives
    disk.mkdir()
    with machine.running("serve", data, "--blob-dir", disk):
        machine.wait_ready(1)
        write(machine)
        console = console_of(machine)

        def monitor():
            assert console.api("GET", "cluster").status == 200
            for _ in range(10):  # Either gateway may check the console's key.
                assert usage(console)["missing"] == []
            urlopen(f"http://127.0.0.1:{machine.s3_port + 1}/metrics").close()
            urlopen(f"http://127.0.0.1:{machine.s3_port}/_sos/readyz").close()

        assert_writes_end(machine.drives, meanwhile=monitor)
        assert (data / "usage_records").exists()
        check(machine)
        assert machine.client().head_object(Bucket="photos", Key="new")["ContentLength"]


def test_idle_drives_are_not_written_and_one_that_hangs_is_noticed(tmp_path):
    machine = Machine(tmp_path, 3)
    with machine.running():
        machine.wait_ready(3)
        write(machine)
        assert machine.sos("cluster", "set", "erasure-after", "1s").returncode == 0
        wait_for_replication(machine, encoded_blobs=1)
        assert_writes_end(machine.drives)

        os.mkfifo(tmp_path / "fifo")  # Opening a FIFO blocks, as a read of a hung drive does.
        (tmp_path / "fifo").rename(machine.drives[0] / "drives.json")
        until(lambda: "does not respond" in machine.sos("status").stdout, "the finding", WAIT_S)
        check(machine)


def test_drives_load_the_admin_server_at_its_first_client(tmp_path):
    machine = Machine(tmp_path, 3)

    def loaded_count():
        pids = (machine.processes(drive.name)["sos.admin"] for drive in machine.drives)
        return sum("aiohttp" in Path(f"/proc/{pid}/maps").read_text() for pid in pids)

    with machine.running():
        machine.wait_ready(3)
        write(machine)
        assert loaded_count() == 0
        urlopen(f"http://127.0.0.1:{machine.s3_port + 1}/healthz").close()
        assert loaded_count() == 1


def fail_the_disk_of_an_idle_node(directory):
    machine = Machine(Path(directory), 1)
    with drive_supply(machine.directory / "images", "ext4") as new_drive:
        drive = new_drive()
        drive.mount(machine.drives[0])
        with machine.running(exit_code=EXIT_DISK):
            machine.wait_ready(1)
            assert_writes_end(machine.drives)
            drive.set_condition(Condition.FAILING)
            until(machine.process.poll, "the node stops", 40)


@needs("ext4")
def test_idle_node_stops_when_its_disk_fails(tmp_path):
    run_in_jail(fail_the_disk_of_an_idle_node, tmp_path)


def hang_an_idle_drive(directory):
    machine = Machine(Path(directory), 3)

    def wait_for_status(text):
        until(lambda: text in machine.sos("status").stdout, text, WAIT_S)

    with drive_supply(machine.directory / "images", "ext4") as new_drive:
        for path in machine.drives:
            drive = new_drive()
            drive.mount(path)
        with machine.running():
            machine.wait_ready(3)
            wait_for_status("tolerates 1 further drive failure")
            assert_writes_end(machine.drives)
            before = json.loads(machine.sos("status", "--json").stdout)
            drive.set_condition(Condition.HUNG)
            try:
                wait_for_status("does not respond")
                assert "tolerates no further drive failure" in machine.sos("status").stdout
                now = json.loads(machine.sos("status", "--json").stdout)
                assert now["raw_bytes"] == before["raw_bytes"] * 2 // 3
                assert now["usable_bytes"] < before["usable_bytes"] * 0.6
                assert "too few voters" in machine.sos("member", "may-stop", "d1").stdout
            finally:
                drive.set_condition(Condition.WORKING)
            wait_for_status("tolerates 1 further drive failure")


@needs("ext4")
def test_hung_drive_is_no_spare_although_its_node_stays_connected(tmp_path):
    run_in_jail(hang_an_idle_drive, tmp_path)


def assert_disks_sleep_while_monitored(machine, drives):
    def request_counts():
        for drive in drives:
            subprocess.run(["sync", "--file-system", drive.path], check=True)
        files = (Path("/sys/class/block", Path(drive.device).name, "stat") for drive in drives)
        return [file.read_text().split()[2:7:4] for file in files]  # Sectors read and written.

    def monitor():
        for path in ("status", "metrics", "healthz", "readyz"):
            urlopen(f"http://127.0.0.1:{machine.s3_port + 1}/{path}").close()
        for path in ("_sos/readyz", "minio/health/cluster"):
            urlopen(f"http://127.0.0.1:{machine.s3_port}/{path}").close()
        assert machine.sos("doctor").stdout
        assert console.api("GET", "cluster").status == 200
        assert usage(console, "year")["totals"]["requests"]
        machine.client().list_buckets()  # The page cache answers this request.
        return re.findall(r"last checked .*\S", machine.sos("status").stdout)

    console = console_of(machine)
    until(lambda: usage(console)["totals"]["requests"], "the writes are recorded", WAIT_S)
    until(lambda: len(monitor()) == len(drives), "a check of each disk", WAIT_S)
    for _ in range(5):
        before = request_counts(), monitor()
        time.sleep(QUIET_S)
        checks = monitor()
        if (after := (request_counts(), checks)) == before:
            break
    assert after == before


def let_disks_sleep(machine, words, node_count):
    with drive_supply(machine.directory / "images", "ext4") as new_drive:
        drives = [new_drive() for _ in machine.drives]
        for drive, path in zip(drives, machine.drives, strict=True):
            drive.mount(path)
        with machine.running("serve", *words, "--let-disks-sleep", "true"):
            machine.wait_ready(node_count)
            write(machine)
            assert_disks_sleep_while_monitored(machine, drives)
            check(machine)


def let_drives_sleep(directory):
    machine = Machine(Path(directory), 3)
    let_disks_sleep(machine, machine.drives, 3)


def let_a_blob_disk_sleep(directory):
    machine = Machine(Path(directory), 2)
    let_disks_sleep(machine, [machine.drives[0], "--blob-dir", machine.drives[1]], 1)


@needs("ext4")
def test_monitoring_does_not_wake_sleeping_drives(tmp_path):
    run_in_jail(let_drives_sleep, tmp_path)


@needs("ext4")
def test_monitoring_does_not_wake_a_sleeping_node_or_its_blob_disk(tmp_path):
    run_in_jail(let_a_blob_disk_sleep, tmp_path)
