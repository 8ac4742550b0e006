"""`sos cluster set` and the write path, on five nodes in three zones."""

import itertools
import json
import os
import pty
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlsplit

import pytest

from sos.catalog.placement import Placement
from sos.catalog.rules.replicas.placement import placement_policy
from tests.support.cluster.balancing import is_balanced
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import (
    BUCKET,
    KIB,
    blob_of,
    catalog_view,
    check_all,
    content,
    make_bucket,
    put_ok,
    temporary_files,
)
from tests.support.cluster.operator import post, s3_client

ZONES = "aabbc"


@pytest.fixture(scope="module")
def five(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("replicas"), count=5) as cluster:
        for node, zone in zip(cluster.nodes, ZONES, strict=True):
            node.flags += ["--zone", zone]
        cluster.start()
        make_bucket(cluster.nodes[0])
        yield cluster


def sos(cluster, *arguments, stdin=subprocess.DEVNULL):
    node = cluster.nodes[0]
    admin = f"{node.host}:{node.admin_port}"
    return subprocess.run(
        [sys.executable, "-m", "sos", "cluster", *arguments, "--admin", admin],
        env=cluster.environment(node),
        stdin=stdin,
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )


def policy_of(node):
    with catalog_view(node) as view:
        return placement_policy(view)


def set_replicas(cluster, count):
    cluster.wait(
        lambda: (
            post(cluster.nodes[0], "/cluster/replicas", replicas=count, confirm=True).status == 200
        ),
        f"replicas is {count}",
        deadline_s=60,
    )


def use_three(cluster):
    set_replicas(cluster, 3)
    for node in cluster.nodes:
        cluster.wait(
            lambda node=node: "".join(one.zone for one in policy_of(node).nodes) == ZONES,
            "every zone is recorded",
        )


def holders_of(node, key):
    blob = blob_of(node, key)
    with catalog_view(node) as view:
        targets = Placement(placement_policy(view), view.members()).targets(blob)
        return set(view.blob_file(blob).holders), set(targets)


def write_objects(node, prefix, count=8):
    written = {f"{prefix}{n}": content(f"{prefix}{n}", 40 * KIB) for n in range(count)}
    for key, body in written.items():
        put_ok(node, key, body)
    return written


def wait_for_three_replicas(cluster, node, keys, *, without):
    def are_placed():
        found = [{one.partition("@")[0] for one in holders_of(node, key)[0]} for key in keys]
        return all(len(names) == 3 and without.name not in names for names in found)

    cluster.wait(are_placed, f"three members other than {without.name} hold each", deadline_s=60)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["replicas", "6", "--yes"], "6 replicas need 6 members"),
        (["replicas", "0"], "whole number from 1"),
        (["replicas", "2"], "add --yes"),
        (["repair-after", "2y"], "from 1s to 1y"),
    ],
)
def test_refused_setting_gives_the_reason_and_changes_nothing(five, arguments, message):
    before = policy_of(five.nodes[0])
    result = sos(five, "set", *arguments)
    assert result.returncode != 0
    assert message in result.stderr
    after = policy_of(five.nodes[0])
    assert (after.replicas, after.away_s) == (before.replicas, before.away_s)


def test_lowering_states_the_guarantee_and_asks_on_a_terminal(five):
    set_replicas(five, "all")
    for answer, replicas in ((b"n\n", None), (b"y\n", 3)):
        keyboard, terminal = pty.openpty()
        os.write(keyboard, answer)
        result = sos(five, "set", "replicas", "3", stdin=terminal)
        os.close(keyboard)
        os.close(terminal)
        assert "From then on it survives the loss of any 1 node." in result.stderr
        assert "a blob survives the loss of any 2 nodes." in result.stderr
        assert policy_of(five.nodes[0]).replicas == replicas


def test_settings_are_shown_as_json(five):
    use_three(five)
    assert sos(five, "set", "repair-after", "1h").returncode == 0
    shown = json.loads(sos(five, "show", "--json").stdout)
    assert (shown["replicas"], shown["write_quorum"], shown["repair_after_s"]) == (3, 2, 3600)
    assert (shown["zones"], shown["survives_zone"]) == (["a", "b", "c"], True)


def test_blobs_end_up_on_their_targets_and_every_node_reads_them(five):
    use_three(five)
    node = five.nodes[1]
    batches = itertools.count()

    def write_without_substitutes():
        # A loaded machine can make a target seem down, and a gateway can trail the policy.
        batch = write_objects(node, f"placed-{next(batches)}-", count=4)
        found = [holders_of(node, key) for key in batch]
        return all(held <= targets for held, targets in found) and batch

    written = five.wait(write_without_substitutes, "writes go to their targets", deadline_s=60)
    five.wait(
        lambda: all(held == targets for held, targets in (holders_of(node, k) for k in written)),
        "each blob is on its targets",
        deadline_s=60,
    )
    check_all(five, written)


def test_down_node_is_substituted_and_a_full_node_accepts_uploads(five):
    use_three(five)
    node, victim = five.nodes[0], five.nodes[4]  # The only node of its zone is always a target.
    five.stop_node(victim)
    written = write_objects(node, "down")
    wait_for_three_replicas(five, node, written, without=victim)

    victim.environment["SOS_TEST_DISK_RESERVE_BYTES"] = str(1 << 50)
    five.start_node(victim)
    try:
        five.wait_ready([victim])
        through_full = write_objects(victim, "full")
        wait_for_three_replicas(five, node, through_full, without=victim)
        check_all(five, written | through_full)
        refused = sos(five, "set", "replicas", "all")
        assert "do not fit" in refused.stderr
        assert policy_of(node).replicas == 3
    finally:
        five.stop_node(victim)
        del victim.environment["SOS_TEST_DISK_RESERVE_BYTES"]
        five.start_node(victim)
        five.wait_ready()
    five.wait(
        lambda: is_balanced(node), "the replicas move to the zone that has returned", deadline_s=60
    )


@pytest.mark.parametrize(("before", "after", "quorum"), [(1, 3, 2), (3, "all", 3)])
def test_upload_in_flight_gets_the_quorum_of_a_raised_number(five, before, after, quorum):
    node, key = five.nodes[0], f"flight-{after}"
    body = content(key, 3 * KIB * KIB)
    set_replicas(five, before)
    url = urlsplit(
        s3_client(node).generate_presigned_url("put_object", {"Bucket": BUCKET, "Key": key})
    )

    def halves():
        yield body[: len(body) // 2]
        five.wait(lambda: any(map(temporary_files, five.nodes)), "the upload has begun")
        set_replicas(five, after)
        yield body[len(body) // 2 :]

    with closing(HTTPConnection(url.netloc, timeout=60)) as connection:
        headers = {"Content-Length": str(len(body))}
        connection.request("PUT", f"{url.path}?{url.query}", halves(), headers)
        assert connection.getresponse().status == 200
    assert len(holders_of(node, key)[0]) >= quorum
    check_all(five, {key: body})
