"""The space of deleted small objects returns on three running nodes."""

import json
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from sos.base.limits import KIB, MIB
from tests.support.cluster.membership import Load
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import BUCKET, check_all, make_bucket, put_ok
from tests.support.cluster.operator import post, refusal, run, run_json, s3_client


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    settings = {"SOS_TEST_COMPACTION_SETTLE_S": "1"}
    with Cluster(tmp_path_factory.mktemp("compact"), environment=settings) as cluster:
        cluster.start()
        cluster.wait_in_sync()
        make_bucket(cluster.nodes[0])
        yield cluster


def store_and_delete(cluster, size_bytes):
    node, body = cluster.nodes[0], os.urandom(16 * KIB)
    keys = [f"deleted-{number}" for number in range(size_bytes // len(body))]
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda key: put_ok(node, key, body), keys))
    for start in range(0, len(keys), 1000):
        objects = [{"Key": key} for key in keys[start : start + 1000]]
        s3_client(node).delete_objects(Bucket=BUCKET, Delete={"Objects": objects})
    cluster.wait_in_sync()


def generation(node):
    return int((node.data / "catalog" / "current").read_text())


def holds_a_replaced_catalog(node):
    for pid in node.children().values():
        with open(f"/proc/{pid}/maps") as maps:
            if "data.mdb (deleted)" in maps.read():
                return True
    return len(list(node.data.glob("catalog/*/data.mdb"))) > 1


@pytest.mark.long
def test_space_returns_automatically(cluster):
    before = [generation(node) for node in cluster.nodes]
    put_ok(cluster.nodes[0], "kept", b"kept")

    store_and_delete(cluster, 20 * MIB)

    for node, old in zip(cluster.nodes, before, strict=True):
        cluster.wait(lambda n=node, old=old: generation(n) > old, "it compacts", deadline_s=60)
        cluster.wait(lambda n=node: not holds_a_replaced_catalog(n), "the old file is released")
    check_all(cluster, {"kept": b"kept"})


def test_command_compacts_every_member_under_load(cluster):
    store_and_delete(cluster, 8 * MIB)

    with Load(cluster.nodes, is_patient=True) as load:
        rows = run_json(cluster.nodes[1], "compact")["nodes"]

    assert [row["name"] for row in rows] == ["n1", "n2", "n3"]
    assert all(row["before_bytes"] - row["after_bytes"] > MIB for row in rows), rows
    assert not load.failures
    check_all(cluster, load.stored)


def test_command_compacts_only_the_named_member(cluster):
    store_and_delete(cluster, 3 * MIB)
    first, second, third = map(generation, cluster.nodes)

    assert "n3: the catalog shrank" in run(cluster.nodes[0], "compact", "n3").stdout
    assert "little to free" in run(cluster.nodes[0], "compact", "n3").stdout

    assert list(map(generation, cluster.nodes)) == [first, second, third + 1]


def test_invalid_requests_are_refused(cluster):
    node = cluster.nodes[0]

    assert "no member is named 'n9'" in refusal(node, "compact", "n1", "n9")
    assert post(node, "/compaction", name="n9", request="00").status == 404
    assert post(node, "/compaction", name="n1", request="not hex").status == 400


def test_unreachable_member_is_reported_and_the_others_are_compacted(cluster):
    down, asked, _ = cluster.nodes
    down.kill()
    cluster.wait(lambda: post(asked, "/compaction", name="n1", request="00").status == 409, "409")

    done = run(asked, "compact", "--json")

    errors = [row["error"] for row in json.loads(done.stdout)["nodes"]]
    assert (done.exit_code, errors) == (1, ["it is not reachable", None, None])
