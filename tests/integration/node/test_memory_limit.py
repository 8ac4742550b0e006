"""A store and its backups in a control group that allows less memory than --memory-bytes."""

import json
import os
import subprocess
import sys

import pytest

from tests.support.cluster.drives import WAIT_S, Machine
from tests.support.cluster.objects import MIB
from tests.support.faults.capabilities import needs
from tests.support.faults.control_groups import memory_limit

pytestmark = [needs("memory"), pytest.mark.timeout(600)]


def run_in(prefix, machine, *words):
    variables = {name: machine.variables[name] for name in ("PATH", "HOME", "SOS_ADMIN")}
    variables["SOS_BACKUP_PASSPHRASE"] = "a passphrase for this test"
    command = [*prefix, sys.executable, "-m", "sos", *words]
    return subprocess.run(command, env=variables, capture_output=True, text=True, timeout=WAIT_S)


def test_budget_above_the_limit_is_lowered(tmp_path):
    check = ("config", "check", tmp_path / "data", "--memory-bytes")
    machine = Machine(tmp_path, 1)
    with memory_limit(256 * MIB) as prefix:
        above = run_in(prefix, machine, *check, "4GiB").stdout
        within = run_in(prefix, machine, *check, "256MiB").stdout

    warning, settings = above.split("\n", 1)
    assert "4.0 GiB" in warning
    assert "256.0 MiB" in warning
    assert settings == within


def test_drives_report_the_limit_and_share_it_with_a_backup(tmp_path):
    machine = Machine(tmp_path, 4)
    with machine.running():
        machine.wait_ready(4)
        s3 = machine.client(attempts=5)
        s3.create_bucket(Bucket="photos")
        body = os.urandom(16 * MIB)
        for number in range(12):
            s3.put_object(Bucket="photos", Key=str(number), Body=body)
    machine.variables["SOS_MEMORY_BYTES"] = "4GiB"

    with memory_limit(432 * MIB) as prefix, machine.running(prefix=prefix):
        machine.wait_ready(4)
        assert machine.log.read_text().count("--memory-bytes is 4.0 GiB") == 1
        findings = json.loads(machine.sos("doctor", "--json").stdout)
        (note,) = (row for row in findings if row["code"] == "memory-budget-is-too-large")
        assert "432.0 MiB" in note["what"]
        assert not note["fails_strict"]
        for verb, *flags in (["create", "--data", machine.drives[0]], ["verify"]):
            done = run_in(prefix, machine, "backup", verb, tmp_path / "backup", *flags)
            assert done.returncode == 0, done
            assert "memory" not in done.stderr

    with memory_limit(72 * MIB) as prefix:
        done = run_in(prefix, machine, "backup", "verify", tmp_path / "backup")
    assert "raise the memory limit" in done.stderr
