"""Membership changes under load: a cluster grows from one node to five and shrinks to one."""

import json
from pathlib import Path

import pytest

from sos.admin.client import send_request
from sos.base.timing.clock import SystemClock, SystemIds
from sos.cluster.recovery.force_recover import listed_members
from sos.cluster.recovery.rebuild import rejoin_empty
from sos.host.storage.disk import SystemDisk
from sos.net.address import Address
from tests.support.cluster.membership import (
    Load,
    address_of,
    join,
    member,
    member_done,
    move,
    refused,
    remove,
    replace,
    start_member,
    wait_removed,
)
from tests.support.cluster.nodes import ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.cluster.objects import (
    MIB,
    blob_file,
    blob_of,
    check_all,
    check_disk,
    content,
    get,
    make_bucket,
    put_ok,
)


@pytest.mark.timeout(300)  # The test makes ten changes in sequence.
@pytest.mark.long
def test_one_to_five_to_one_under_load(tmp_path: Path) -> None:
    """P1, P12, P16: no request fails, no acknowledged write is lost, and changes are idempotent."""
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        (first,) = cluster.nodes
        make_bucket(first)
        assert "the last member" in refused(first, "remove", "n1")
        assert "unknown member n9; members are n1" in refused(first, "remove", "n9")
        _check_authentication(first)
        with Load([first]) as load:
            second = join(cluster, "n2")
            assert member_done(second, "add", f"n2={address_of(second)}").startswith("already: ")
            _add_manually(cluster, first)
            load.use(cluster.nodes)
            replace(cluster, second, "n4")
            load.use(cluster.nodes)
            join(cluster, "n5")
            move(cluster, join(cluster, "n6"))
            load.use(cluster.nodes)
            assert len(cluster.nodes) == 5
            while len(cluster.nodes) > 2:
                leader = cluster.leader()
                load.use([node for node in cluster.nodes if node is not leader])
                remove(cluster, leader, asked=leader)
            # Remove one of the last two members through the other.
            survivor, leaving = cluster.nodes
            load.use([survivor])
            remove(cluster, leaving, asked=survivor)
            assert member_done(survivor, "remove", leaving.name).startswith("already: ")
        assert not load.failures, load.failures
        assert len(load.stored) > 20
        listed = json.loads(member_done(survivor, "list", "--json"))
        assert [row["name"] for row in listed] == [survivor.name]
        cluster.wait(lambda: (survivor.status() or {}).get("warnings") == [], "no warning remains")
        check_all(cluster, load.stored)
        check_disk(survivor)


def _check_authentication(node: TestNode) -> None:
    """A request that is not signed with the root secret key changes nothing."""
    admin, change = (
        Address(host="127.0.0.1", port=node.admin_port),
        {"action": "remove", "name": "n1"},
    )
    assert send_request(admin, "POST", "/member", body=change).status == 403
    assert (
        send_request(admin, "POST", "/member", body=change, root_secret_key="another").status == 403
    )
    invalid = send_request(admin, "POST", "/member", body={}, root_secret_key=ROOT_SECRET_KEY)
    assert (invalid.status, invalid.body) == (
        400,
        {
            "error": "action is add, remove, replace, move, promote or demote",
            "code": "InvalidRequest",
        },
    )


def _add_manually(cluster: Cluster, first: TestNode) -> None:
    """Add a node that waits for manual admission. A concurrent second change is refused."""
    third = cluster.new_node("n3", join=cluster.nodes)
    third.origin += ("--membership-admit", "manual")
    follower = next(node for node in cluster.nodes[:2] if node is not cluster.leader())
    too_early = member(follower, "add", f"n3={address_of(third)}", "--wait", "1")
    assert too_early.code == 1
    assert f"sos: waiting for n3 at {address_of(third)} to connect" in too_early.err
    process = start_member(first, "add", f"n3={address_of(third)}")
    assert process.stderr is not None
    assert "waiting for n3" in process.stderr.readline()
    assert f"under way: add n3={address_of(third)}" in refused(first, "remove", "n2")
    cluster.start_node(third)
    output, errors = process.communicate(timeout=60)
    assert process.returncode == 0, errors
    assert output.startswith("done: n3")
    cluster.wait_ready()


@pytest.mark.long
def test_member_with_the_only_replica_is_not_removed_silently(tmp_path: Path) -> None:
    """An unreachable member with the only replica of a blob is removed only with ``--lost N``."""
    with Cluster(tmp_path) as cluster:
        cluster.start()
        first, asked, third = cluster.nodes
        make_bucket(first)
        stored = {"sole": content("sole", 3 * MIB)}
        put_ok(first, "sole", stored["sole"])
        cluster.wait_in_sync()
        _leave_sole_replica(cluster, first, "sole")

        result = member(asked, "remove", first.name)

        assert result.code == 1
        assert "sos: 1 blobs are only on n1, which cannot be reached: start it;" in result.err
        cluster.start_node(first)
        cluster.wait_ready()
        remove(cluster, first, asked=asked)
        check_all(cluster, stored)

        cluster.wait_in_sync()
        new = join(cluster, "n4")
        _leave_sole_replica(cluster, third, "sole")
        member_done(asked, "replace", third.name, f"n4={address_of(new)}", "--lost", "1")
        cluster.wait_in_sync()
        assert get(asked, "sole").status == 500

        # The disk was not lost after all. Following the advice in the removed node's log restores
        # the blob.
        cluster.start_node(third)
        wait_removed(cluster, third)
        assert f"`sos rejoin {third.data}`, which keeps its blobs" in third.log_path.read_text()
        disk, path, clock = SystemDisk(), str(third.data), SystemClock()
        listed = listed_members(disk, path, clock)
        rejoin_empty(
            disk, path, ids=SystemIds(), clock=clock, listed=listed, is_served=lambda _: True
        )
        cluster.nodes.append(third)
        cluster.start_node(third)
        member_done(asked, "add", f"{third.name}={address_of(third)}")
        cluster.wait_in_sync()
        check_all(cluster, stored)


def _leave_sole_replica(cluster: Cluster, node: TestNode, key: str) -> None:
    """Kill ``node``, delete the other replicas, and wait until the blob counts as unreachable."""
    blob = blob_of(node, key)
    others = [other for other in cluster.nodes if other is not node]
    node.kill()
    for other in others:
        blob_file(other, blob).unlink()
    for other in others:
        assert get(other, key).status == 503
    status = others[0].status
    cluster.wait(lambda: (status() or {})["unreachable_blobs"] == 1, "the blob is counted")
