"""Monitoring: metrics that match the alert rules and the dashboard, status, and doctor."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from sos.status.doctor.diagnosis import diagnose
from tests.support.cluster.nodes import REPOSITORY, Cluster, TestNode
from tests.support.cluster.objects import get, make_bucket, put_ok

DEPLOY = REPOSITORY / "deploy"
RUNBOOKS = REPOSITORY / "docs" / "operating" / "runbooks.md"
_NAME = re.compile(r"\bsos_[a-z0-9_]*[a-z0-9]\b(?!_\*)")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("monitoring")) as cluster:
        cluster.start()
        cluster.wait_in_sync()
        yield cluster


def _exported(node: TestNode) -> set[str]:
    """Return the metric families from the HELP lines, including those without samples."""
    code, text = node.admin("/metrics")
    assert code == 200
    return {line.split(" ")[2] for line in text.splitlines() if line.startswith("# HELP ")}


@pytest.mark.parametrize(
    "path", [DEPLOY / "alerts.yml", DEPLOY / "grafana.json", RUNBOOKS], ids=lambda path: path.name
)
def test_every_metric_that_the_documents_name_is_exported(cluster: Cluster, path: Path) -> None:
    """An alert on a metric that no node exports never fires."""
    exported = _exported(cluster.leader())

    named = set(_NAME.findall(path.read_text()))

    assert len(named) >= 8
    unknown = {name for name in named if name not in exported and _family(name) not in exported}
    assert not unknown


def _family(name: str) -> str:
    return re.sub(r"_(bucket|sum|count|total)$", "", name)


def _samples(node: TestNode, name: str, *labels: str) -> list[float]:
    lines = [line for line in node.admin("/metrics")[1].splitlines() if line.startswith(name + "{")]
    return [float(line.split()[-1]) for line in lines if all(one in line for one in labels)]


def test_the_metrics_count_what_happened(cluster: Cluster) -> None:
    """An alert does not fire either if its metric has no samples or wrong ones."""
    leader = cluster.leader()
    make_bucket(leader)
    for key in ("one", "two"):
        put_ok(leader, key, b"12345")
    assert get(leader, "none").status == 404
    cluster.wait_in_sync()

    total = "sos_s3_requests_total"
    assert sum(_samples(leader, total, '"PutObject"', '"200"')) == 2
    assert sum(_samples(leader, total, '"GetObject"', '"404"')) == 1
    assert sum(_samples(leader, "sos_s3_request_seconds_count", '"PutObject"')) == 2
    for name in ("barrier", "commit", "journal_sync"):
        assert sum(_samples(leader, f"sos_{name}_seconds_sum")) > 0, name
    assert _samples(leader, "sos_catalog_object_bytes") == [10]
    for name in ("reachable", "in_sync", "applied_index", "disk_free_bytes"):
        assert [value > 0 for value in _samples(leader, f"sos_member_{name}")] == [True] * 3, name
    for name in ("blobs_owed", "bytes_owed", "disk_low", "disk_full"):
        assert _samples(leader, f"sos_member_{name}") == [0] * 3, name


@pytest.mark.parametrize("name", ["catalog/*/data.mdb", "journal/*.seg"])
def test_file_removed_under_a_running_node_is_reported(cluster: Cluster, name: str) -> None:
    """The node keeps using the open file, so the loss would stay hidden until the next start."""
    node = cluster.nodes[0]
    *older, file = sorted(node.data.glob(name))
    assert not older or file.suffix == ".seg"
    aside = file.rename(cluster.directory / file.name)
    status, warnings = node.status(), _samples(node, "sos_warnings")
    aside.rename(file)

    assert (warnings, _samples(node, "sos_warnings")) == ([1], [0])
    assert status is not None
    assert [one for one in diagnose(status) if f"{file} is gone" in one.what]


def test_the_dashboard_is_json_that_grafana_imports() -> None:
    """Every panel has a query, and no two panels have the same position."""
    dashboard = json.loads((DEPLOY / "grafana.json").read_text())

    positions = [(panel["gridPos"]["x"], panel["gridPos"]["y"]) for panel in dashboard["panels"]]
    assert len(set(positions)) == len(positions)
    assert all(target["expr"] for panel in dashboard["panels"] for target in panel["targets"])


def test_doctor_reports_a_healthy_cluster_and_then_a_dead_node(cluster: Cluster) -> None:
    """Doctor prints the problem and the remedy, and its exit code reports it to scripts."""
    leader = cluster.leader()
    cluster.wait(
        lambda: (
            (status := leader.status()) and all(row["untried"] == [] for row in status["members"])
        ),
        "the members have probed each other's ports",
    )
    healthy = _sos("doctor", "--admin", f"127.0.0.1:{leader.admin_port}")
    assert (healthy.returncode, healthy.stderr) == (0, "")
    assert "nothing is wrong" in healthy.stdout

    victim = next(node for node in cluster.nodes if node is not leader)
    victim.kill()
    cluster.wait(
        lambda: _sos("doctor", "--admin", f"127.0.0.1:{leader.admin_port}").returncode == 1,
        "doctor reports the dead node",
    )
    degraded = _sos("doctor", "--admin", f"127.0.0.1:{leader.admin_port}", "--json")
    (finding,) = [row for row in json.loads(degraded.stdout) if "may fail" in row["what"]]
    assert victim.name in finding["what"]
    assert finding["severity"] == "at risk"
    assert "no further node may fail" in finding["what"]
    assert "start it again" in finding["do"]
    assert finding["runbook"] == "docs/operating/runbooks.md#member-is-unreachable"

    unreachable = _sos("doctor", "--admin", f"127.0.0.1:{victim.admin_port}")
    assert unreachable.returncode == 1
    assert "no answer from the admin listener" in unreachable.stdout
    assert "    runbook: sos help node-is-down\n" in unreachable.stdout

    cluster.start_node(victim)
    cluster.wait_in_sync()


def test_leaderless_node_exports_no_member_metrics(cluster: Cluster) -> None:
    """An isolated node reaches no peer, so its member metrics would alert on healthy members."""
    last, *others = cluster.nodes
    assert "\nsos_member_reachable{" in last.admin("/metrics")[1]
    for node in others:
        node.kill()
    cluster.wait(lambda: (last.status() or {"leader": 1})["leader"] is None, "there is no leader")

    text = last.admin("/metrics")[1]

    assert "\nsos_raft_has_leader{" in text
    assert _samples(last, "sos_warnings") == [0]
    assert "\nsos_member_" not in text
    # The disk metrics must remain, because full disks may be why there is no leader.
    rules = (DEPLOY / "alerts.yml").read_text()
    low, full = re.findall(r"alert: SosDisk(?:Low|Full)\n +expr: .*?(sos_\w+)", rules)
    for name in (low, full):
        assert f"\n{name}{{" in text, name
    for node in others:
        cluster.start_node(node)
    cluster.wait_in_sync()


def test_status_watch_refreshes_and_exits_quietly_on_ctrl_c(cluster: Cluster) -> None:
    """Ctrl-C is the normal way to end the live view."""
    node = cluster.nodes[0]
    admin = f"127.0.0.1:{node.admin_port}"
    watching = subprocess.Popen(
        [
            sys.executable,
            "-m",
            "sos",
            "status",
            "--watch",
            "--every",
            "0.1",
            "--admin",
            admin,
        ],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=_environment(),
        text=True,
    )
    assert watching.stdout is not None
    shown = 0
    for line in watching.stdout:
        shown += line.startswith("cluster ")
        if shown == 3:
            break
    watching.send_signal(signal.SIGINT)
    _, errors = watching.communicate(timeout=20)
    assert watching.returncode == 130
    assert errors.strip() == ""  # Click prints a newline after the ^C.


def _sos(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "sos", *arguments],
        capture_output=True,
        text=True,
        timeout=60,
        env=_environment(),
    )


def _environment() -> dict[str, str]:
    return {name: text for name, text in os.environ.items() if not name.startswith("SOS_")}
