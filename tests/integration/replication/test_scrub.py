"""`sos scrub --now` finds corruption in data that no client reads, and the cluster repairs it."""

import json
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from sos.admin.client import send_request
from sos.net.address import Address
from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.findings import Finding, Severity
from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.membership import replace, run_sos
from tests.support.cluster.nodes import ROOT_SECRET_KEY, Cluster, TestNode, is_alive
from tests.support.cluster.objects import (
    BUCKET,
    KIB,
    MIB,
    blob_file,
    blob_of,
    check_all,
    content,
    enable_versioning,
    get,
    make_bucket,
    metric,
    put_ok,
    request,
    verify_replica,
    wait_in_sync,
)


def _post_with_wrong_key(node: TestNode) -> int:
    """Send POST /scrub signed with a wrong key, and return the status."""
    address = Address(host="127.0.0.1", port=node.admin_port)
    return send_request(address, "POST", "/scrub", body={}, root_secret_key="x" * 20).status


POINTS = ("scrub.found", "scrub.put_away")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A running cluster. Every test leaves it healthy."""
    directory = tmp_path_factory.mktemp("scrub")
    with Cluster(directory) as running:
        armed = ";".join(f"{point}=kill@{directory / point}" for point in POINTS)
        running.nodes[1].environment["SOS_FAILPOINTS"] = armed
        running.start()
        make_bucket(running.nodes[0])
        yield running


def _flip(path: Path) -> None:
    with path.open("r+b") as file:
        file.seek(path.stat().st_size // 2)
        byte = file.read(1)[0]
        file.seek(-1, os.SEEK_CUR)
        file.write(bytes([byte ^ 1]))


def _swap(first: Path, second: Path) -> None:
    aside = first.with_suffix(".aside")
    first.rename(aside)
    second.rename(first)
    aside.rename(second)


def _scrub(node: TestNode, *flags: str) -> tuple[int, dict[str, Any]]:
    """Run `sos scrub`, and return its exit code and its JSON output."""
    done = FORK_SERVERS.run(
        *("scrub", "--json", "--admin", f"127.0.0.1:{node.admin_port}", *flags),
        variables={**os.environ, "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY},
    )
    assert done.stdout, done.stderr
    return done.returncode, json.loads(done.stdout)


def test_every_kind_of_damage_is_found_and_repaired(cluster: Cluster) -> None:
    """Replicas on different nodes are corrupted, truncated, deleted and swapped, and never read."""
    n1, n2, n3 = cluster.nodes
    sizes = {"flip": 3 * MIB + 5, "cut": 9 * MIB, "gone": 20 * KIB, "swap-1": MIB, "swap-2": MIB}
    bodies = {key: content(key, size) for key, size in sizes.items()}
    for key, body in bodies.items():
        put_ok(n1, key, body)
    for node in cluster.nodes:
        wait_in_sync(cluster, node)

    def file(node: TestNode, key: str) -> Path:
        return blob_file(node, blob_of(node, key))

    _flip(file(n1, "flip"))
    os.truncate(file(n2, "cut"), 5 * MIB)
    file(n3, "gone").unlink()
    _swap(file(n2, "swap-1"), file(n2, "swap-2"))

    # A scrub loads every disk in the cluster, so the request must be authenticated.
    assert _post_with_wrong_key(n3) == 403
    code, answer = _scrub(n3, "--now")

    rows = {row["name"]: row for row in answer["nodes"]}
    assert (code, answer["problems"]) == (0, [])
    assert {name: row["found"] for name, row in rows.items()} == {"n1": 1, "n2": 3, "n3": 1}
    assert all(row["repaired"] == row["found"] for row in rows.values())
    for node in cluster.nodes:
        assert metric(node, "sos_replicas_lost_total") >= rows[node.name]["found"]
        for key in bodies:
            verify_replica(node, blob_of(node, key))
    check_all(cluster, bodies)
    code, answer = _scrub(n1)
    assert code == 0
    assert all(row["last_pass_ms"] for row in answer["nodes"])


def test_scrub_reports_an_unreadable_replica(cluster: Cluster) -> None:
    """A symlink loop stands in for a restored file with another owner, which root could read."""
    node, key = cluster.nodes[0], "unreadable"
    put_ok(node, key, content(key, 20 * KIB))
    wait_in_sync(cluster, node)
    path = blob_file(node, blob_of(node, key))
    aside = path.rename(cluster.directory / key)
    path.symlink_to(path)

    def read_findings() -> list[Finding]:
        status = cluster.nodes[2].status()
        assert status is not None
        return [finding for finding in diagnose(status) if "could not read" in finding.what]

    code, answer = _scrub(cluster.nodes[2], "--now")
    aside.replace(path)

    assert code == 1
    assert [problem.split(":")[:2] for problem in answer["problems"]] == [
        ["n1", " 1 replicas could not be read"]
    ]
    # The member still counts as in sync, so only `sos doctor` shows what a background scrub could
    # not read.
    (finding,) = read_findings()
    assert finding.severity is Severity.AT_RISK
    assert finding.what.startswith("n1 could not read 1 replicas")
    assert _scrub(cluster.nodes[2], "--now")[0] == 0
    assert not read_findings()


def test_blob_corrupt_on_all_members_is_reported_and_never_served(cluster: Cluster) -> None:
    """Readers get an error, and every node reports the blob until the object is overwritten.

    The lost blob does not block a membership change.
    """
    key, body = "everywhere", content("everywhere", 2 * MIB)
    put_ok(cluster.nodes[0], key, body)
    for node in cluster.nodes:
        wait_in_sync(cluster, node)
    blob = blob_of(cluster.nodes[0], key)
    for node in cluster.nodes:
        _flip(blob_file(node, blob))

    code, answer = _scrub(cluster.nodes[1], "--now")

    assert code == 1
    assert any("damaged on all members" in problem for problem in answer["problems"])
    assert any(f"{BUCKET}/{key}" in problem for problem in answer["problems"])
    assert all(row["damaged"] == [blob.hex()] for row in answer["nodes"])
    for node in cluster.nodes:
        status = node.status()
        assert status is not None
        assert status["damaged_blobs"] == 1
        reply = get(node, key)
        assert reply.status == 500
        assert body[:100] not in reply.body
    cluster.wait_in_sync()  # A blob without any good replica does not keep members out of sync.
    replace(cluster, cluster.nodes[2], "n4")

    put_ok(cluster.nodes[2], key, body)
    check_all(cluster, {key: body})

    def is_forgotten(node: TestNode) -> Callable[[], bool]:
        return lambda: (node.status() or {}).get("damaged_blobs") == 0

    for node in cluster.nodes:
        cluster.wait(is_forgotten(node), "the overwritten blob is off the list")


@pytest.mark.parametrize("point", POINTS)
def test_a_gateway_killed_in_the_middle_of_a_repair(cluster: Cluster, point: str) -> None:
    """The gateway is killed before or after it quarantines a corrupt replica.

    The command reports the incomplete scrub, and the replica is repaired later.
    """
    node, trigger = cluster.nodes[1], cluster.directory / point
    body = content(point, 2 * MIB)
    put_ok(cluster.nodes[0], point, body)
    wait_in_sync(cluster, node)
    path = blob_file(node, blob_of(node, point))
    _flip(path)
    gateway = node.children()["gateway-0"]
    trigger.touch()

    code, answer = _scrub(cluster.nodes[0], "--now")

    assert not is_alive(gateway)
    trigger.unlink()
    assert code == 1
    assert any("n2: not scrubbed to the end" in problem for problem in answer["problems"])
    code, answer = _scrub(cluster.nodes[0], "--now")
    assert (code, answer["problems"]) == (0, [])
    wait_in_sync(cluster, node)
    verify_replica(node, blob_of(node, point))
    check_all(cluster, {point: body})


def test_each_version_of_a_lost_blob_is_listed_until_deleted(tmp_path: Path) -> None:
    """Given only the key, an operator might delete a good version. `verify` reports it too."""
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        make_bucket(node)
        enable_versioning(node)
        first = request(node, "PUT", f"/{BUCKET}/a", body=content("a", MIB))
        source = (("x-amz-copy-source", f"/{BUCKET}/a"),)
        copied = request(node, "PUT", f"/{BUCKET}/b", headers=source)
        of_a, of_b = (reply.headers["x-amz-version-id"] for reply in (first, copied))
        file = blob_file(node, blob_of(node, "a"))
        sound = file.read_bytes()
        _flip(file)
        put_ok(node, "a", b"sound")
        names = [f"{BUCKET}/a (only its version {of_a})", f"{BUCKET}/b (only its version {of_b})"]

        assert _scrub(node, "--now")[1]["nodes"][0]["damaged_objects"] == names
        assert request(node, "DELETE", f"/{BUCKET}/a", query=f"versionId={of_a}").status == 204
        assert _scrub(node, "--now")[1]["nodes"][0]["damaged_objects"] == names[1:]

        assert get(node, "a").body == b"sound"
        assert cluster.stop_node(node) == 0
        verified = run_sos("verify", str(node.data))
        assert verified.returncode == 1
        assert "no member is known to have an intact replica" in verified.stdout
        assert verified.stdout.splitlines()[-1].startswith("delete nothing, and start the node")
        file.write_bytes(sound)
        verified = run_sos("verify", str(node.data))
        assert (verified.returncode, "keep it" in verified.stdout) == (0, True)
