"""Below feature level 21, a node of this release waits while it sees a peer of 0.9.0."""

import hashlib
import json

import pytest
from botocore.exceptions import ClientError

from sos.base.features import LEVEL_SERVED_MIN
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.objects import content, until
from tests.support.cluster.operator import run, run_json, s3_client
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.release.fixtures import LEVELS, WAIT_S, Fixture

pytestmark = pytest.mark.timeout(300)


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return checkout(RELEASE_0_9_0, tmp_path_factory.mktemp("old"))


@pytest.fixture
def fixture(tmp_path):
    return Fixture("0.8.0", tmp_path)


@pytest.fixture
def cluster(fixture, old):
    """Three running nodes of 0.9.0, which keep a store of 0.8.0 at its level."""
    with fixture.cluster() as cluster:
        (first,) = cluster.nodes
        for node in (first, *(cluster.new_node(name, join=[first]) for name in ("n2", "n3"))):
            start(cluster, node, old)
            cluster.wait_ready([node], deadline_s=WAIT_S)
        cluster.wait_in_sync(deadline_s=WAIT_S)
        assert first.status()["level"] == LEVELS["0.8.0"]
        yield cluster


def start(cluster, node, program):
    if node.process is not None:
        assert cluster.stop_node(node, deadline_s=WAIT_S) == 0
    node.program = program
    cluster.start_node(node)


def wait_for_older(node, *names):
    def waiting():
        migration = (node.status() or {}).get("migration")
        return migration and migration["older"] == [*names] and migration["text"]

    return until(waiting, f"{node.name} waits for {names}", WAIT_S)


def stored_files(node):
    """Return the digests of the log and of the blobs."""
    files = [*(node.data / "journal").rglob("*"), *(node.data / "blobs").glob("??/*")]
    return {file: hashlib.sha256(file.read_bytes()).digest() for file in files if file.is_file()}


def write_and_read(writer, reader, key):
    body = content(key, 100_000)
    s3_client(writer).put_object(Bucket="basics", Key=key, Body=body)
    assert s3_client(reader).get_object(Bucket="basics", Key=key)["Body"].read() == body


def test_waiting_node_says_why_and_its_former_release_can_return(cluster, old):
    first, second, third = cluster.nodes
    assert cluster.stop_node(third, deadline_s=WAIT_S) == 0
    stored = stored_files(third)

    start(cluster, third, REPOSITORY)

    text = wait_for_older(third, "n1", "n2")
    assert "n1 runs 0.9.0; n2 runs 0.9.0. Stop all nodes" in text
    assert text.endswith("or run `sos cluster raise-level` on 0.9.0")
    assert third.admin("/healthz")[0] == third.admin("/metrics")[0] == 200
    assert third.admin("/readyz") == (503, "not ready: the store is being migrated (waiting)\n")
    assert "n1 runs 0.9.0; n2 runs 0.9.0" in " ".join(run(third, "status").stdout.split())
    (finding,) = json.loads(run(third, "doctor", "--json").stdout)
    assert (finding["code"], finding["what"]) == ("store-is-being-migrated", text)
    assert "migration.waiting" in third.log_path.read_text()
    with pytest.raises(ClientError, match="ServiceUnavailable"):
        s3_client(third).list_buckets()
    write_and_read(first, second, "meanwhile")
    until(
        lambda: "waits for feature level 21" in " ".join(first.status()["warnings"]),
        "0.9.0 shows the reason",
        WAIT_S,
    )
    assert first.status()["level"] == LEVELS["0.8.0"]
    assert cluster.stop_node(third, deadline_s=WAIT_S) == 0
    assert stored_files(third) == stored

    start(cluster, third, old)

    cluster.wait_ready(deadline_s=WAIT_S)
    write_and_read(third, first, "afterwards")
    cluster.wait_in_sync(deadline_s=WAIT_S)


def test_waiting_node_serves_once_0_9_0_has_raised_the_level(cluster, fixture):
    first, _, third = cluster.nodes
    start(cluster, third, REPOSITORY)
    wait_for_older(third, "n1", "n2")

    run_json(first, "cluster", "raise-level", "--yes")

    cluster.wait_ready(deadline_s=WAIT_S)
    assert third.status()["level"] == LEVEL_SERVED_MIN
    fixture.check(third, "basics")


def test_lagging_member_and_joiner_follow_a_cluster_of_0_9_0_at_level_21(cluster, fixture):
    first, second, third = cluster.nodes
    assert cluster.stop_node(third, deadline_s=WAIT_S) == 0
    cluster.wait_ready([first, second], deadline_s=WAIT_S)
    run_json(first, "cluster", "raise-level", "--yes")
    write_and_read(first, second, "missed")

    for node in (third, cluster.new_node("n4", join=[first])):
        start(cluster, node, REPOSITORY)

        cluster.wait_ready([node], deadline_s=WAIT_S)
        assert s3_client(node).head_object(Bucket="basics", Key="missed")
        assert "runs 0.9.0" not in node.log_path.read_text()
    cluster.wait_in_sync(deadline_s=WAIT_S)


def test_majority_migrates_once_the_older_peer_stops_and_0_9_0_can_follow(cluster, fixture, old):
    first, second, third = cluster.nodes
    for node in (first, second):
        start(cluster, node, REPOSITORY)
    for node in (first, second):
        wait_for_older(node, "n3")

    assert cluster.stop_node(third, deadline_s=WAIT_S) == 0

    cluster.wait_ready([first, second], deadline_s=WAIT_S)
    assert first.status()["level"] == LEVEL_SERVED_MIN
    fixture.check(second, "basics")
    start(cluster, third, old)
    cluster.wait_ready(deadline_s=WAIT_S)
    write_and_read(third, first, "afterwards")
