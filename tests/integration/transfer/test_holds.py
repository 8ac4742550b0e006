"""GC holds, the record of the last backup and lifecycle pauses, on three real nodes."""

import asyncio

import pytest

from sos.admin.client import AdminRefused
from sos.net.address import Address
from sos.tools.movers.backup.hold import HoldLost, hold_garbage
from tests.support.cluster.nodes import ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import (
    BUCKET,
    blob_file,
    blob_of,
    delete_ok,
    make_bucket,
    metric,
    put_ok,
    until,
)
from tests.support.cluster.operator import post, refusal, run, run_json

QUICK_GC = {
    "SOS_TEST_UNLINK_DELAY_S": "0.2",
    "SOS_TEST_SWEEP_PERIOD_S": "0.1",
    "SOS_TEST_ORPHAN_AGE_S": "3",
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("holds"), environment=QUICK_GC) as cluster:
        cluster.start()
        cluster.wait_in_sync()
        make_bucket(cluster.nodes[0])
        yield cluster


def admins(*nodes):
    return [Address(host="127.0.0.1", port=node.admin_port) for node in nodes]


def replicas_of_new_object(cluster, key):
    put_ok(cluster.nodes[0], key, bytes(40_000))
    files = [blob_file(node, blob_of(node, key)) for node in cluster.nodes]
    until(lambda: all(file.exists() for file in files), "every node has a replica", 30)
    return files


def wait_until_gone(files):
    until(lambda: not any(file.exists() for file in files), "P14: the garbage is collected", 60)


def test_hold_outlives_its_leader_and_its_garbage_is_collected_afterwards(cluster):
    """P13, P14: the leader is also the node through which the hold began."""
    leader = cluster.leader()
    others = [node for node in cluster.nodes if node is not leader]
    held = replicas_of_new_object(cluster, "held")
    assert leader.status()["last_backup"] is None

    def delete_and_restart_the_leader():
        delete_ok(leader, "held")
        leader.kill()
        cluster.leader()
        cluster.start_node(leader)
        cluster.wait_in_sync()
        # The watermark trails the log by many times the unlink delay.
        put_ok(leader, "later", b"")
        index = leader.status()["applied_index"]
        cluster.wait(
            lambda: all(node.status()["sweep_floor"] >= index for node in cluster.nodes),
            "the watermark passes the deletion",
        )

    async def back_up():
        async with hold_garbage(admins(leader, *others), ROOT_SECRET_KEY, lease_s=20) as hold:
            await asyncio.to_thread(delete_and_restart_the_leader)
            await hold.confirm()
            assert all(file.exists() for file in held), "P13"
            assert metric(leader, "sos_backups_running") == 1
            await hold.complete(index=hold.index, size_bytes=40_000)
            return hold.index

    index = asyncio.run(back_up())

    wait_until_gone(held)
    last = leader.status()["last_backup"]
    assert (last["index"], last["size_bytes"]) == (index, 40_000)
    seconds = metric(leader, "sos_backup_last_success_timestamp_seconds")
    assert seconds == pytest.approx(last["finished_ms"] / 1000, abs=1)
    assert "ago): 39.1 KiB" in run(leader, "status").stdout
    assert f"last backup at index {index}" in run(leader, "status", "--verbose").stdout


def test_each_snapshot_of_a_backup_holds_only_its_own_blobs(cluster):
    node = cluster.nodes[0]

    def check_churn(held):
        delete_ok(node, "needed")
        churn = replicas_of_new_object(cluster, "churn")
        delete_ok(node, "churn")
        wait_until_gone(churn)
        assert all(file.exists() for file in held), "P13"

    async def back_up():
        async with hold_garbage(admins(node), ROOT_SECRET_KEY) as hold:
            held = []
            for _ in range(2):
                await hold.cover_next_snapshot()
                wait_until_gone(held)
                held = replicas_of_new_object(cluster, "needed")
                await hold.narrow(node.status()["applied_index"])
                check_churn(held)
                await hold.confirm()

    asyncio.run(back_up())


def test_hold_refuses_a_snapshot_that_it_does_not_cover(cluster):
    node = cluster.nodes[0]
    begun = post(node, "/backup/begin").body

    def narrow(offset):
        return post(
            node, "/backup/narrow", hold=begun["hold"], index=begun["index"] + offset
        ).status

    assert [*map(narrow, (-1, 10**9, 0, 0, 1))] == [409, 409, 200, 200, 409]
    post(node, "/backup/abort", hold=begun["hold"])
    assert narrow(0) == 404


def test_hold_of_a_dead_backup_expires(cluster):
    node = cluster.nodes[0]
    files = replicas_of_new_object(cluster, "abandoned")
    hold = post(node, "/backup/begin", lease_s=1).body["hold"]
    delete_ok(node, "abandoned")
    wait_until_gone(files)
    assert post(node, "/backup/renew", hold=hold).status == 404


def test_lost_hold_cancels_the_backup(cluster):
    node = cluster.nodes[0]

    async def back_up():
        async with hold_garbage(admins(node), ROOT_SECRET_KEY, lease_s=1):
            # This blocks the event loop, so the hold is not renewed.
            until(lambda: not node.status()["backups_running"], "the hold expires", 30)
            await asyncio.Event().wait()

    with pytest.raises(HoldLost, match="expired"):
        asyncio.run(back_up())


def test_failed_backup_releases_its_hold_and_keeps_its_error(cluster):
    node = cluster.nodes[0]
    before = node.status()["last_backup"]

    async def back_up(secret):
        async with hold_garbage(admins(node), secret):
            raise TimeoutError("the destination does not answer")

    with pytest.raises(TimeoutError, match="destination"):
        asyncio.run(back_up(ROOT_SECRET_KEY))
    with pytest.raises(AdminRefused, match="403"):
        asyncio.run(back_up("a mistyped secret"))
    cluster.wait(lambda: not node.status()["backups_running"], "the hold is released")
    assert (node.status()["last_backup"] or {}).get("index") == (before or {}).get("index")


def test_pauses_are_independent_and_visible_without_harming_health(cluster):
    node, other, _ = cluster.nodes
    # In a new cluster's first second, a follower lacks the leader's table and its peers' probes.
    cluster.wait(lambda: run(node, "doctor").exit_code == 0, "doctor finds no problem")
    run_json(node, "lifecycle", "pause")
    assert run_json(other, "bucket", "show", BUCKET)["lifecycle_paused"] == "cluster"
    run_json(node, "lifecycle", "pause", BUCKET)
    assert "paused in the whole cluster" in run(node, "status").stdout
    notes = [each for each in run_json(node, "doctor") if "paused" in each["what"]]
    assert [each["severity"] for each in notes] == ["note"]

    left = run_json(other, "lifecycle", "resume")
    assert left["cluster"] is None
    assert [(row["name"], row["reason"]) for row in left["buckets"]] == [(BUCKET, "operator")]
    assert f"sos lifecycle resume {BUCKET}" in run(node, "lifecycle", "show").stdout
    assert "active" in run(node, "lifecycle", "resume", BUCKET).stdout
    for command in ("show", "pause", "resume"):
        assert "no bucket missing" in refusal(node, "lifecycle", command, "missing")
        assert "is empty" in refusal(node, "lifecycle", command, "")
