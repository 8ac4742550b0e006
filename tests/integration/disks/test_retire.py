"""`sos disk retire` takes a working or a dead drive out in one action."""

import shutil
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from sos.cli.operations import retire as command
from tests.support.cluster.drives import (
    Machine,
    check,
    voters,
    wait_for_replication,
    wait_in_sync,
    write,
)


def fill(machine, scheme):
    machine.wait_ready(len(machine.drives))
    wait_for_replication(machine, erasure=scheme)
    write(machine)
    assert machine.sos("cluster", "set", "erasure-after", "1s").returncode == 0
    wait_for_replication(machine, encoded_blobs=1)
    wait_in_sync(machine, len(machine.drives))


def retire(machine, *words):
    done = machine.sos("disk", "retire", *map(str, words))
    assert done.returncode == 0, done
    assert "can be pulled" in done.stdout


@pytest.mark.long
@pytest.mark.timeout(600)
def test_voter_and_then_a_dead_drive_are_retired_without_later_warnings(tmp_path):
    machine = Machine(tmp_path, 4)
    first, second, *rest = machine.drives
    with machine.running():
        fill(machine, "2+1")
        assert machine.sos("disk", "retire", "d7").returncode == 2
        retire(machine, first)
        with pytest.raises(KeyError):
            machine.processes("d1")
        retire(machine, "d1")
        shutil.rmtree(first)
        assert voters(machine) == ["d2", "d3", "d4"]
        assert "drive.stopped" not in machine.log.read_text()
    shutil.rmtree(second)
    with machine.running():
        machine.wait_ready(2)
        asked = machine.sos("disk", "retire", "d2")
        assert asked.returncode == 2
        assert "erasure becomes off" in asked.stdout
        plan = machine.sos("cluster", "set", "erasure", "2+1", "--dry-run").stdout
        assert (
            f"cannot begin yet: 2+1 needs 3 working drives, but has 2; bring back {second}" in plan
        )
        assert machine.status()["replication"]["erasure"] == "2+1"
        retire(machine, second, "--yes")
    with machine.running("serve", second, *rest):
        wait_in_sync(machine, 2)
        check(machine)
        assert "at least two" in machine.sos("disk", "retire", "d3", "--yes").stderr
    assert "drive.omitted" not in machine.log.read_text()
    assert "drive.unusable" not in machine.log.read_text()


@pytest.mark.long
@pytest.mark.timeout(600)
def test_one_of_five_drives_is_retired_after_a_restart_in_the_middle(tmp_path):
    machine = Machine(tmp_path, 5)
    with machine.running():
        fill(machine, "3+2")
        assert machine.sos("member", "demote", "d2").returncode == 0
    with machine.running():
        wait_in_sync(machine, 5)
        retire(machine, "d2", "--erasure", "2+1")
        assert voters(machine) == ["d1", "d3", "d4"]
    for drive in machine.drives[:2]:
        shutil.rmtree(drive)
    with machine.running():
        machine.wait_ready(3)
        check(machine)


def test_status_shows_an_interrupted_retirement_until_it_is_cancelled_or_done(
    tmp_path, monkeypatch
):
    machine = Machine(tmp_path, 3)
    last = machine.drives[-1]
    monkeypatch.setattr(command, "_pending_conversion", Mock(side_effect=KeyboardInterrupt))

    def interrupt():
        target = [f"--data={machine.drives[0]}", f"--admin={machine.variables['SOS_ADMIN']}"]
        done = CliRunner().invoke(command.retire, ["d3", "--yes", *target])
        assert done.exit_code == 130, done.output
        assert f"repeat `sos disk retire {last}`" in machine.sos("status").stdout

    with machine.running():
        machine.wait_ready(3)
        wait_for_replication(machine, erasure="2+1")
        write(machine)
        interrupt()
        assert machine.sos("disk", "retire", str(last), "--cancel").returncode == 0
        assert "retirement" not in machine.sos("status").stdout
        interrupt()
        retire(machine, last, "--yes")
        assert "retirement" not in machine.sos("status").stdout
        check(machine)
