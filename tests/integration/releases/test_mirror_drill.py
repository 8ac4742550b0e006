"""Mirrors with a replica count, erasure coding, disks, key rotations and restores."""

from contextlib import ExitStack, contextmanager

import pytest

from tests.support.cluster.backups import unstarted_node
from tests.support.cluster.balancing import set_replicas
from tests.support.cluster.disks import unmount, wait_state
from tests.support.cluster.encryption import SSE_S3
from tests.support.cluster.fragments import QUICK_UNLINKS, WAIT_S, start_encoding, wait_encoded
from tests.support.cluster.master_keys import NEW_KEY, keys_of
from tests.support.cluster.mirrors import TARGET_MASTER_KEY, Sites, no_large_body_is_sent
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.objects import have_equal_digests, until
from tests.support.cluster.operator import run, run_json, s3_client
from tests.support.cluster.past_states import (
    call,
    run_task,
    state_of,
    take_snapshot,
    write_generation,
)
from tests.support.cluster.restores import back_up, sos_json
from tests.support.faults.site_link import SiteLink
from tests.support.release.drills import BUCKETS, check, configure
from tests.support.release.erasure_drills import fill, fullest_disk, stop_and_verify

NEW_TARGET_KEY = "ef" * 32


@contextmanager
def site(directory, master_key):
    """Start three nodes with two disks each."""
    directory.mkdir()
    with Cluster(directory, environment=QUICK_UNLINKS) as cluster:
        for node in cluster.nodes:
            configure(node, master_key)
        cluster.start(ready_s=WAIT_S)
        cluster.wait_in_sync(deadline_s=WAIT_S)
        set_replicas(cluster.nodes[1], 2)
        until(lambda: keys_of(cluster.nodes[0]).get("current"), "the key is in use", WAIT_S)
        yield cluster


@contextmanager
def restored_site(backup, master_key):
    with unstarted_node(backup.with_suffix(".restored")) as cluster:
        (node,) = cluster.nodes
        configure(node, master_key)
        sos_json("restore", backup, "--data", node.data, *node.flags)
        cluster.start(ready_s=WAIT_S)
        yield cluster


def states(cluster):
    s3 = s3_client(cluster.nodes[0])
    return {bucket: state_of(s3, bucket) for bucket in BUCKETS}


def mirror_states(cluster):
    rows = run_json(cluster.nodes[0], "mirror", "list")
    return [row["state"] for row in rows if row["bucket"] in BUCKETS]


def check_mirrors(source, target):
    for bucket in BUCKETS:
        run_json(target.nodes[0], "mirror", "wait", bucket, "--timeout", f"{WAIT_S:.0f}s")
        run_json(target.nodes[0], "mirror", "verify", bucket)
    check(target.nodes[-1], states(source))


def copy_from_degraded_fragments(sites):
    source, target = sites.source, sites.target
    start_encoding(source.nodes[0], "2+1")
    wait_encoded(source, "2+1")
    source.stop_node(source.nodes[2], deadline_s=WAIT_S)
    source.wait_ready(source.nodes[:2], deadline_s=WAIT_S)
    sites.add("--all")
    until(lambda: len(mirror_states(target)) == len(BUCKETS), "all buckets are found", WAIT_S)
    check_mirrors(source, target)
    source.start_node(source.nodes[2])
    source.wait_in_sync(deadline_s=WAIT_S)


def rotate(cluster, old_key, new_key):
    for node in cluster.nodes:
        configure(node, old_key, new_key)
    done = run(cluster.leader(), "master-key", "rotate")
    assert "can be removed" in done.stdout, (done.output, done.exception)
    for node in cluster.nodes:
        configure(node, new_key)
        cluster.stop_node(node, deadline_s=WAIT_S)
    cluster.start(ready_s=WAIT_S)


def change_how_bodies_are_stored(sites):
    """A body keeps its identity through encoding, key rotations and the loss of a disk."""
    source, target, s3 = sites.source, sites.target, sites.source_s3
    start_encoding(target.nodes[0], "2+1")
    wait_encoded(target, "2+1")
    rotate(source, MASTER_KEY, NEW_KEY)
    rotate(target, TARGET_MASTER_KEY, NEW_TARGET_KEY)
    disk = fullest_disk(target.nodes[2])
    unmount(disk)
    wait_state(target, target.nodes[2], disk, "missing")
    s3.rename_object(Bucket="plain", Key="renamed", RenameSource="plain/joined")
    tags = {"TagSet": [{"Key": "state", "Value": "rotated"}]}
    s3.put_object_tagging(Bucket="versioned", Key="whole", Tagging=tags)
    check_mirrors(source, target)
    wait_encoded(target, "2+1")


def mirror_a_rollback(sites):
    """Return the state of the target's snapshot of the writes that the source rolls back."""
    source, target = sites.source, sites.target
    take_snapshot(source.nodes[0], "plain", "first")
    undone = fill(sites.source_s3, "plain", "undone")
    check_mirrors(source, target)
    alias = take_snapshot(target.nodes[0], "plain", "own")
    run_task(source.nodes[0], "plain", "snapshot=first&sos-rollback=")
    check_mirrors(source, target)
    return {alias: undone}


def reverse_the_mirrors(old_source, promoted):
    """Promote the target, and let the restored source adopt it."""
    unmirrored, node = states(old_source), old_source.nodes[0]
    run_json(promoted.nodes[0], "mirror", "promote", "--all", "--yes")
    with SiteLink([promoted.nodes[0].s3_port]) as link, no_large_body_is_sent(link):
        back = Sites(promoted, old_source, link)
        assert back.source_s3.get_bucket_versioning(Bucket="versioned")["Status"] == "Enabled"
        for bucket in BUCKETS:
            write_generation(back.source_s3, bucket, "promoted", **SSE_S3)
            back.add(bucket, "--adopt")
        check_mirrors(promoted, old_source)
    for bucket in BUCKETS:
        snapshots = call(node, "GET", bucket, "sos-snapshots=")["snapshots"]
        (kept,) = (one for one in snapshots if one["name"].startswith("before-mirror"))
        check(node, {kept["alias"]: unmirrored[bucket]})


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_mirrors_survive_every_maintenance_operation(tmp_path):
    """P34, P35."""
    with ExitStack() as stack:
        source = stack.enter_context(site(tmp_path / "a", MASTER_KEY))
        target = stack.enter_context(site(tmp_path / "b", TARGET_MASTER_KEY))
        link = stack.enter_context(SiteLink([node.s3_port for node in source.nodes]))
        sites = Sites(source, target, link)
        s3 = sites.source_s3
        for bucket in BUCKETS:
            s3.create_bucket(Bucket=bucket)
        s3.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})
        for bucket in BUCKETS:
            fill(s3, bucket, "first")
        copy_from_degraded_fragments(sites)
        with no_large_body_is_sent(link):
            change_how_bodies_are_stored(sites)
        snapshot = mirror_a_rollback(sites)
        back_up(source.nodes[0], tmp_path / "source")
        back_up(target.nodes[0], tmp_path / "target")
        for seed in ("later", "latest"):  # The source drops the base that the backup names.
            write_generation(s3, "plain", seed, **SSE_S3)
            check_mirrors(source, target)
        for cluster in (source, target):
            until(lambda one=cluster: have_equal_digests(one), "all members agree", WAIT_S)
        for node in target.nodes:
            node.kill()

        target = stack.enter_context(restored_site(tmp_path / "target", NEW_TARGET_KEY))
        assert mirror_states(target) == ["paused", "paused"]
        with no_large_body_is_sent(link):
            run_json(target.nodes[0], "mirror", "resume", "--all")
            check_mirrors(source, target)
        expected = states(source) | snapshot
        stop_and_verify(source)

        source = stack.enter_context(restored_site(tmp_path / "source", NEW_KEY))
        link.ports = [source.nodes[0].s3_port]
        until(lambda: mirror_states(target) == ["stopped"] * 2, "the mirrors stop", WAIT_S)
        check(target.nodes[0], expected)
        reverse_the_mirrors(source, target)
        stop_and_verify(source)
        stop_and_verify(target)
