"""Drives are put back, recovered, copied and verified with one action each."""

import json
import shutil

import pytest

from tests.support.cluster.drives import (
    WAIT_S,
    Machine,
    check,
    wait_for_replication,
    wait_in_sync,
    write,
)
from tests.support.cluster.objects import until


def members(machine):
    return {one["node"] for one in machine.status().get("members", ())}


def voters(machine):
    return {one["node"] for one in machine.status().get("members", ()) if one["voter"]}


def pull(machine, drive):
    count = machine.log.read_text().count('"drive.stopped"')
    shelf = drive.rename(drive.with_suffix(f".pulled{count}"))
    machine.wait_for('"drive.stopped"', count + 1)
    return shelf


def write_encoded(machine):
    machine.wait_ready(len(machine.drives))
    assert machine.sos("cluster", "set", "erasure-after", "1s").returncode == 0
    write(machine)
    wait_for_replication(machine, encoded_blobs=1)
    until(lambda: len(large_files(machine.directory)) == 3, "the replicas to be dropped", WAIT_S)


def large_files(directory):
    return list(directory.glob("**/blobs/??/*"))


@pytest.mark.long
@pytest.mark.parametrize("place", ["its own path", "the path of another drive"])
def test_drive_that_was_replaced_by_mistake_gives_back_its_fragments(tmp_path, place):
    machine = Machine(tmp_path, 3)
    _, second, third = machine.drives
    with machine.running():
        write_encoded(machine)
        before = members(machine)
        large_files(third)[0].unlink()  # The object now depends on the second drive.
        old = pull(machine, second)
        second.mkdir()
        machine.wait_ready(4)
        # Until the replacement votes, the loss of another drive is the loss of the majority.
        until(lambda: len(voters(machine) - before) == 1, "the replacement votes", WAIT_S)
        target = second if place == "its own path" else third
        pull(machine, target)

        old.rename(target)

        machine.wait_for('"drive.returned"')
        machine.wait_ready(5)
        until(lambda: machine.sos("status").stdout.startswith("healthy"), "repair", WAIT_S)
        check(machine)
        assert not any(node.startswith("d2@") for node in before & members(machine))
        assert not any(target.glob("quarantine/*"))
    assert "leave it out" not in machine.log.read_text()


@pytest.mark.long
def test_drive_that_the_majority_needs_takes_its_name_back_from_its_replacement(tmp_path):
    machine = Machine(tmp_path, 3)
    _, second, third = machine.drives
    with machine.running():
        machine.wait_ready(3)
        write(machine)
        before = members(machine)
        pull(machine, third)
        old = pull(machine, second)
        second.mkdir()
        machine.wait_for('"core.started"', 4)

        old.rename(third)

        machine.wait_ready(5)
        wait_in_sync(machine, 3)
        check(machine)
        assert sorted(node[:2] for node in before & members(machine)) == ["d1", "d2"]


@pytest.mark.long
def test_doctor_asks_for_the_first_drive_if_its_replacement_leaves_no_majority(tmp_path):
    """The empty drive knows nothing about the store, so it must not answer for the store."""
    machine = Machine(tmp_path, 3)
    first, second, _ = machine.drives
    with machine.running():
        machine.wait_ready(3)
        write(machine)
    for drive in (first, second):
        drive.rename(drive.with_suffix(".pulled"))
        drive.mkdir()

    with machine.running():
        machine.wait_for('"core.started"', 3)

        advice = f"put back the drive that was at {first}, and erase nothing"
        until(lambda: advice in machine.sos("doctor").stdout, "the advice", WAIT_S)
        assert machine.status()["objects"] > 0


@pytest.mark.long
def test_replacements_that_are_mounted_before_the_recovery_join(tmp_path):
    machine = Machine(tmp_path, 2)
    for drive in machine.drives:
        with machine.running():
            machine.wait_ready(2)
            if drive == machine.drives[0]:
                write(machine)
            wait_in_sync(machine, 2)
            pull(machine, drive)
            drive.mkdir()
            machine.wait_for('"core.started"', 3)
        done = machine.sos("recover", f"{tmp_path}/d{{1...2}}", "--yes")
        assert done.returncode == 0, done.stderr
    with machine.running():
        machine.wait_ready(2)
        check(machine)


@pytest.mark.long
@pytest.mark.timeout(600)  # It runs ten offline commands, each with several child processes.
def test_copied_drives_are_verified_accepted_and_recovered_together(tmp_path):
    machine = Machine(tmp_path, 3)
    with machine.running():
        write_encoded(machine)
    copies = [shutil.copytree(one, tmp_path / "new" / one.name) for one in machine.drives]
    machine.drives, everything = copies, f"{tmp_path}/new/d{{1...3}}"

    def verify(*paths):
        done = machine.sos("verify", "--json", *paths)
        return done.returncode, json.loads(done.stdout)["unavailable_blobs"]

    assert "alone cannot supply 1 of" in machine.sos("verify", copies[0]).stdout
    assert [verify(copies[0]), verify(*copies[:2]), verify(everything)] == [(3, 1), (0, 0), (0, 0)]
    assert verify(copies[0], tmp_path / "absent") == (2, 1)
    large_files(tmp_path / "d2")[0].write_bytes(b"corrupt")
    assert verify(tmp_path / "d1", tmp_path / "d2") == (1, 1)

    with machine.running(exit_code=2):
        machine.process.wait(WAIT_S)
    (advice,) = (part for part in machine.log.read_text().split("`") if "sos rejoin" in part)
    assert machine.sos("rejoin", everything, "--yes").returncode == 2
    assert machine.sos(*advice.split()[1:], "--yes").returncode == 0
    assert "needs no recovery" in machine.sos("recover", everything, "--yes").stderr
    shutil.rmtree(copies[2])
    done = machine.sos("recover", everything, "--only", "d1,d2", "--yes")
    assert done.returncode == 0, done.stderr
    with machine.running():
        machine.wait_ready(2)
        check(machine)


@pytest.mark.long
def test_drive_that_was_recovered_alone_does_not_replace_the_store(tmp_path):
    machine = Machine(tmp_path, 3)
    with machine.running():
        machine.wait_ready(3)
        wait_in_sync(machine, 3)
        shelf = pull(machine, machine.drives[2])
        write(machine)
    assert machine.sos("recover", shelf, "--only", "d3", "--yes").returncode == 0
    shelf.rename(machine.drives[2])

    with machine.running(exit_code=2):
        machine.process.wait(WAIT_S)

    assert f"unmount {machine.drives[2]}" in machine.log.read_text()
    machine.drives[2].rename(shelf)
    with machine.running():
        machine.wait_ready(2)
        check(machine)

    shelf.rename(machine.drives[2])
    for drive in machine.drives[:2]:
        done = machine.sos("rejoin", "--force", drive, "--yes")
        assert done.returncode == 0, done.stderr
    with machine.running():
        machine.wait_ready(3)
