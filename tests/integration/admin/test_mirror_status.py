"""A mirror in the status, the doctor's findings and the metrics of a real target."""

import json
import re
import time

from click.testing import CliRunner

from sos.cli.commands import sos
from tests.support.cluster.mirrors import two_sites
from tests.support.cluster.nodes import ROOT_SECRET_KEY


def _gauges(node):
    pattern = r'(?m)^sos_mirror_(\w+)\{.*bucket="photos".*\} (\S+)$'
    return {name: float(value) for name, value in re.findall(pattern, node.admin("/metrics")[1])}


def _run(node, *words):
    arguments = [*words, "--admin", f"{node.host}:{node.admin_port}"]
    return CliRunner().invoke(sos, arguments, env={"SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY}).output


def _findings(node):
    findings = json.loads(_run(node, "doctor", "--json"))
    return [each for each in findings if each["code"].startswith("mirror")]


def _wait_for(target, state):
    def matching():
        mirrors = (target.nodes[0].status() or {}).get("mirrors", [])
        return next((each for each in mirrors if each["state"] == state), None)

    return target.wait(matching, f"the mirror is {state}", deadline_s=90)


def test_reports_follow_a_mirror_from_its_first_copy_to_the_loss_of_its_source(tmp_path):
    with two_sites(tmp_path) as sites:
        node = sites.target.nodes[0]
        sites.source_s3.create_bucket(Bucket="photos")
        started_ms = int(time.time() * 1000)
        bodies = {"a-small": b"12345", "b-large": bytes(4 << 20)}
        for key, body in bodies.items():
            sites.source_s3.put_object(Bucket="photos", Key=key, Body=body)
        sites.add("photos", "--bandwidth", "16KiB")
        sites.target.wait(lambda: _gauges(node)["staged_bytes"] == 5, "one object is staged")
        assert "no complete copy yet, 1 object (5 B) staged" in _run(node, "status")
        assert "lag_seconds" not in _gauges(node)

        assert sites.mirror("set", "photos", "--bandwidth", "1GiB").exit_code == 0
        assert _wait_for(sites.target, "following")["reached_ms"] >= started_ms
        assert f"mirror of photos from {sites.link.url}: following, reached" in _run(node, "status")
        assert "read-only" in _run(node, "bucket", "show", "photos")
        assert _findings(node) == []
        assert _gauges(node)["failing"] == 0

        sites.link.cut()
        mirror = _wait_for(sites.target, "retrying")
        assert mirror["error"]
        assert "at risk: mirror of photos" in _run(node, "status").splitlines()[1]
        gauges = _gauges(node)
        assert gauges["failing"] == 1
        assert round(gauges["reached_timestamp_seconds"] * 1000) == mirror["reached_ms"]
        sites.target.wait(lambda: _gauges(node)["lag_seconds"] > mirror["lag_s"], "the lag grows")
        assert ROOT_SECRET_KEY not in node.admin("/status")[1]

        _run(sites.source.nodes[0], "bucket", "delete", "photos", "--force")
        sites.link.heal()
        mirror = _wait_for(sites.target, "stopped")
        (finding,) = _findings(node)
        assert finding["code"] == "mirror-has-stopped"
        assert mirror["error"] in finding["what"]
        assert finding["severity"] == "at risk"
        assert node.status()["ready"]

        sites.source_s3.create_bucket(Bucket="photos")  # The runbook's steps for a new source.
        assert sites.mirror("delete", "photos", "--yes").exit_code == 0
        assert (node.status()["mirrors"], _gauges(node), _findings(node)) == ([], {}, [])
        sites.add("photos", "--adopt", "--force")
        _wait_for(sites.target, "following")
