"""What status, doctor, the disk list and the metrics say about the drives of a running store."""

import json
import os
import signal
import urllib.request

from prometheus_client.parser import text_string_to_metric_families

from tests.support.cluster.drives import WAIT_S, Machine
from tests.support.cluster.objects import until


def wait_for_states(machine, *states, codes):
    def is_reported():
        if tuple(drive["state"] for drive in machine.status().get("drives", ())) != states:
            return False
        findings = json.loads(machine.sos("doctor", "--json").stdout)
        return [one["code"] for one in findings if one["severity"] != "note"] == codes

    until(is_reported, f"{states} with the findings {codes}", WAIT_S)


def metric(machine, name):
    url = f"http://{machine.variables['SOS_ADMIN']}/metrics/drives"
    with urllib.request.urlopen(url, timeout=10) as response:
        families = text_string_to_metric_families(response.read().decode())
    (family,) = (one for one in families if one.name == name)
    return sorted((sample.labels["drive"], sample.value) for sample in family.samples)


def test_failed_drives_are_named_by_path_after_a_swap_and_without_a_majority(tmp_path):
    machine, away = Machine(tmp_path, 3), tmp_path / "away"
    first, second, third = machine.drives
    with machine.running():
        machine.wait_ready(3)
    first.rename(away)
    third.rename(first)

    with machine.running():
        wait_for_states(machine, "ok", "ok", "absent", codes=["drive-has-failed"])
        status = machine.status()
        assert [drive["name"] for drive in status["drives"]] == ["d3", "d2", "d1"]
        assert status["advice"].startswith(f"{third} does not exist: mount")
        assert "127.0.0.1" not in machine.sos("doctor").stdout
        rows = json.loads(machine.sos("disk", "list", "--json").stdout)
        assert [row["state"] for row in rows] == ["active", "active", "failed"]
        assert (rows[2]["drive_path"], rows[2]["path"]) == (str(third), f"{third}/blobs")
        assert rows[0]["device"]
        assert 0 < rows[0]["free_bytes"] < rows[0]["total_bytes"]
        assert machine.log.read_text().count('"drives.serving"') == 1

        second.rename(tmp_path / "pulled")
        wait_for_states(machine, "ok", "absent", "absent", codes=["drive-is-needed"] * 2)
        assert "erase nothing" in machine.sos("status").stdout
        assert [value for _, value in metric(machine, "sos_drive_needed")] == [0, 1, 1]


def test_hung_drive_is_one_finding_and_does_not_stall_the_metrics(tmp_path):
    machine = Machine(tmp_path, 3)
    paths = [str(drive) for drive in machine.drives]
    with machine.running():
        machine.wait_ready(3)
        wait_for_states(machine, "ok", "ok", "ok", codes=[])
        assert metric(machine, "sos_build_info") == [(path, 1) for path in paths]
        index = 1 if machine.status()["node"].startswith("d3@") else 2
        core = machine.processes(f"d{index + 1}")["sos.core"]
        os.kill(core, signal.SIGSTOP)
        try:
            hung = paths.pop(index)
            assert metric(machine, "sos_build_info") == [(path, 1) for path in paths]
            states = ("hung" if number == index else "ok" for number in range(3))
            wait_for_states(machine, *states, codes=["drive-has-failed"])
            assert (hung, 1) in metric(machine, "sos_drive_failed")
        finally:
            os.kill(core, signal.SIGCONT)
