"""The operator's commands and figures for erasure coding, on three nodes."""

import json

import pytest

from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import BUCKET, check_all, content, make_bucket, metric, put_ok
from tests.support.cluster.operator import post, refusal, run, run_json

MIB = 1 << 20
SET = ("cluster", "set", "erasure")
OBJECTS = {"large": content("large", 2 * MIB), "small": content("small", 50_000)}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("erasure"), count=3) as cluster:
        cluster.start()
        make_bucket(cluster.nodes[0])
        for key, body in OBJECTS.items():
            put_ok(cluster.nodes[0], key, body)
        cluster.wait_in_sync()
        yield cluster


def wait_for(cluster, **figures):
    def are_shown():
        statuses = [node.status() for node in cluster.nodes]
        return all(one and figures.items() <= one["replication"].items() for one in statuses)

    cluster.wait(are_shown, f"every node shows {figures}", deadline_s=120)


@pytest.mark.parametrize(
    "scheme", ["", "2", "1+2", "2+0", "30+3", "2+1+1", "2+1\n", "-2+1", 3, None]
)
def test_invalid_scheme_is_refused(cluster, scheme):
    assert post(cluster.nodes[0], "/cluster/erasure", erasure=scheme, confirm=True).status == 400


def test_scheme_that_lacks_members_names_one_that_fits(cluster):
    assert "or choose 2+1" in refusal(cluster.nodes[0], *SET, "4+2", "--yes")


@pytest.mark.parametrize("setting", ["erasure-after", "repair-after"])
@pytest.mark.parametrize("duration", ["0s", "366d", "101y"])
def test_duration_out_of_range_names_the_real_limit(cluster, setting, duration):
    assert "from 1s to 1y" in refusal(cluster.nodes[0], "cluster", "set", setting, duration)


def test_lower_tolerance_needs_consent(cluster):
    node = cluster.nodes[0]
    assert post(node, "/cluster/erasure", erasure="2+1").status == 409
    said = " ".join(refusal(node, *SET, "2+1").split())
    assert "large blobs (1 MiB or more) 2 1" in said
    assert "saves 3.0 MiB" in said
    assert "add --yes" in said
    assert run_json(node, "cluster", "show")["erasure"] == "off"


def test_figures_follow_an_opt_out_the_encoding_and_the_return_to_replicas(cluster):
    node = cluster.nodes[0]
    assert run_json(node, "bucket", "erasure", BUCKET, "disable")["allows_erasure"] is False
    run(node, "cluster", "set", "erasure-after", "1s")
    assert run_json(node, *SET, "2+1", "--yes")["size_bytes"] == 0
    wait_for(cluster, erasure="2+1", blobs_to_encode=0, encoded_blobs=0)

    run(node, "cluster", "set", "erasure-after", "1h")
    assert run_json(node, "bucket", "erasure", BUCKET, "enable")["allows_erasure"] is True
    assert run_json(node, *SET, "2+1")["size_bytes"]
    repeated = run(node, *SET, "2+1").stdout
    assert "nothing was changed" in repeated
    assert "Converting" not in repeated
    run(node, "cluster", "set", "erasure-after", "1s")
    wait_for(cluster, encoded_blobs=1, fragment_bytes=3 * MIB, fewest_replicas=2)
    cluster.wait(lambda: metric(node, "sos_encoded_bytes") == 2 * MIB, "the metric", deadline_s=60)
    assert "erasure 2+1 needs 3" in refusal(node, "member", "remove", "n3")

    # The request is refused until the leader has reported the free space.
    printed = cluster.wait(lambda: run(node, *SET, "off", "--json").stdout, "off", deadline_s=60)
    change = json.loads(printed)
    assert (change["raw_before_bytes"], change["raw_after_bytes"]) == (3 * MIB, 6 * MIB)
    wait_for(cluster, erasure="off", encoded_blobs=0, blobs_to_convert=0, fewest_replicas=3)
    check_all(cluster, OBJECTS)


@pytest.mark.long
def test_return_to_replicas_is_refused_if_a_member_lacks_room(cluster):
    node, _, full = cluster.nodes
    run_json(node, "cluster", "set", "erasure-after", "1s")
    run_json(node, *SET, "2+1", "--yes")
    wait_for(cluster, encoded_blobs=1)
    cluster.stop_node(full)
    full.environment["SOS_TEST_DISK_RESERVE_BYTES"] = str(1 << 50)
    cluster.start_node(full)
    cluster.wait(
        lambda: "the members lack 1 MiB" in str(run(node, *SET, "off", "--dry-run").exception),
        "the full member has reported its space",
        deadline_s=120,
    )
    refusal(node, *SET, "off", "--yes")
    assert run_json(node, "cluster", "show")["erasure"] == "2+1"
