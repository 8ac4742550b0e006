"""Nodes with several disks: spreading, lost and returning disks, adding and draining."""

import os
import shutil
import subprocess
import threading
from contextlib import ExitStack

import pytest

from tests.support.cluster.disks import (
    WAIT_S,
    blob_names,
    disk_flags,
    disk_ok,
    restart,
    run_disk,
    run_sos,
    store_objects,
    unmount,
    wait_state,
)
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import (
    KIB,
    MIB,
    check_all,
    content,
    get,
    make_bucket,
    pulled_blobs,
    put,
    put_ok,
    until,
    wait_in_sync,
)
from tests.support.faults import tmpfs
from tests.support.faults.capabilities import needs

pytestmark = pytest.mark.timeout(400)  # Each test restarts nodes and waits for background work.


def test_only_a_lost_disks_replicas_are_restored_and_the_disk_is_used_again(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    with Cluster(tmp_path) as cluster:
        node = cluster.nodes[0]
        node.flags = [*disk_flags(one, two), "--gateways", "2"]
        cluster.start()
        make_bucket(node)
        objects = store_objects(node, "a", 30)
        until(lambda: len(blob_names(one, two)) == 30, "every blob is stored", WAIT_S)
        cluster.wait_in_sync()
        lost, pulled, processes = blob_names(two), pulled_blobs(node), node.children()
        assert 0 < len(lost) < 30
        assert not blob_names(node.data / "blobs")

        away = unmount(two)
        wait_state(cluster, node, two, "missing")
        until(lambda: len(blob_names(one)) == 30, "the replicas are restored", WAIT_S)
        until(lambda: pulled_blobs(node) - pulled == len(lost), "only they are pulled", WAIT_S)
        objects |= store_objects(node, "b", 4)
        assert node.children() == processes
        restart(cluster, node, node.flags)
        objects |= store_objects(node, "c", 4)
        assert not list(two.iterdir())

        away.rename(two)
        wait_state(cluster, node, two, "active")
        until(lambda: not blob_names(one) & blob_names(two), "no blob is stored twice", WAIT_S)
        objects |= store_objects(node, "d", 24)
        assert blob_names(two) - lost
        check_all(cluster, objects)


def test_lost_disk_is_restored_with_a_number_of_replicas(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    with Cluster(tmp_path) as cluster:
        node = cluster.nodes[0]
        node.flags = disk_flags(one, two)
        cluster.start()
        make_bucket(node)
        admin = f"127.0.0.1:{node.admin_port}"
        result = run_sos(
            cluster, node, "cluster", "set", "replicas", "3", "--yes", "--admin", admin
        )
        assert result.returncode == 0, result.stderr
        objects = store_objects(node, "a", 24)
        until(lambda: len(blob_names(one, two)) == 24, "every blob is stored", WAIT_S)
        unmount(two)
        until(lambda: len(blob_names(one)) == 24, "the replicas are restored", WAIT_S)
        check_all(cluster, objects)


def test_node_that_lost_its_data_directory_keeps_the_blobs_on_its_disks(tmp_path):
    with Cluster(tmp_path, environment={"SOS_TEST_WIPED_AWAY_S": "1"}) as cluster:
        node = cluster.nodes[0]
        node.flags = disk_flags(tmp_path / "one", tmp_path / "two")
        cluster.start()
        make_bucket(node)
        store_objects(node, "a", 6)
        cluster.wait_in_sync()
        until(lambda: len(blob_names(tmp_path / "one", tmp_path / "two")) == 6, "stored", WAIT_S)
        cluster.stop_node(node)
        shutil.rmtree(node.data)
        cluster.start_node(node)
        wait_in_sync(cluster, node, deadline_s=WAIT_S)
        assert pulled_blobs(node) == 0


@pytest.mark.long
def test_disks_are_added_and_drained_under_readers_and_across_a_crash(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    with Cluster(tmp_path, count=1, flags=["--gateways", "2"]) as cluster:
        (node,) = cluster.nodes
        home = node.data / "blobs"
        cluster.start()
        make_bucket(node)
        objects = store_objects(node, "old", 12, 512 * KIB)
        assert not (node.data / "disks").exists()
        assert "no other disk" in run_disk(cluster, node, "drain", home).stderr
        assert disk_ok(cluster, node, "add", one)["state"] == "active"
        assert "must not be nested" in run_disk(cluster, node, "add", one / "00").stderr
        objects |= store_objects(node, "new", 4)

        slow = ["--gateways", "2", "--resync-bytes-s", "1MiB", *disk_flags(one)]
        restart(cluster, node, slow)
        before = len(blob_names(home))
        disk_ok(cluster, node, "drain", home, "--no-wait")
        until(lambda: len(blob_names(home)) < before, "the drain has begun", WAIT_S)
        node.kill()
        node.flags = ["--gateways", "2"]  # The flag of a disk with blobs is dropped.
        cluster.start_node(node)
        cluster.wait_ready([node])
        until(lambda: not blob_names(home), "the drain has resumed and ended", WAIT_S)
        wait_state(cluster, node, home, "standby")
        assert any("no longer in --blob-dir" in line for line in node.status()["warnings"])
        assert "in use" in run_disk(cluster, node, "remove", one).stderr

        disk_ok(cluster, node, "add", two)
        restart(cluster, node, slow)
        disk_ok(cluster, node, "drain", one, "--no-wait")
        until(lambda: blob_names(two), "the drain has begun", WAIT_S)
        assert disk_ok(cluster, node, "add", one)["state"] == "active"  # This cancels the drain.
        objects |= store_objects(node, "cancelled", 8)
        assert "failed" not in run_disk(cluster, node, "list").stdout
        wrong, done = [], threading.Event()

        def read():
            while not done.is_set():
                wrong.extend(key for key, body in objects.items() if get(node, key).body != body)

        reader = threading.Thread(target=read)
        reader.start()
        try:
            assert disk_ok(cluster, node, "drain", one)["state"] == "drained"
        finally:
            done.set()
            reader.join()
        assert not wrong
        assert (len(blob_names(one)), len(blob_names(two))) == (0, len(objects))

        admin = f"127.0.0.1:{node.admin_port}"
        assert run_sos(cluster, node, "scrub", "--now", "--admin", admin).returncode == 0
        cluster.stop_node(node)
        assert run_sos(cluster, node, "verify", node.data).returncode == 0
        unmount(two)
        result = run_sos(cluster, node, "verify", node.data)
        assert result.returncode != 0
        assert "the disk is missing" in " ".join(result.stdout.split())


def test_foreign_and_overlapping_directories_are_refused(tmp_path):
    one, link, used = tmp_path / "one", tmp_path / "link", tmp_path / "used"
    with Cluster(tmp_path / "first", count=1, flags=disk_flags(one)) as cluster:
        cluster.start()
    link.symlink_to(one)
    (used / "photos").mkdir(parents=True)
    with Cluster(tmp_path / "second", count=1) as cluster:
        (node,) = cluster.nodes
        for paths, reason in (
            ((one, link), "is the same directory as"),
            ((link / "00", one), "must not be nested"),
            ((node.data / "inner",), "overlaps the data directory"),
            ((used,), "is not empty"),
            ((one,), "belongs to cluster"),
        ):
            result = run_sos(cluster, node, *cluster.arguments(node), *disk_flags(*paths))
            assert result.returncode == 2, result.stderr
            assert reason in result.stderr
            assert "Traceback" not in result.stderr


@needs("tmpfs")
def test_drain_counts_the_blobs_that_arrived_after_the_last_probe(tmp_path):
    one, two, site = tmp_path / "one", tmp_path / "two", tmp_path / "site"
    site.mkdir()
    rare_probes = "from sos.cluster.disks import requests; requests.PROBE_S = 1e6"
    (site / "sitecustomize.py").write_text(rare_probes)
    search_path = os.pathsep.join(filter(None, [str(site), os.environ.get("PYTHONPATH")]))
    with ExitStack() as stack:
        for path in (one, two):
            path.mkdir()
            stack.enter_context(tmpfs.small_disk(path, 8 * MIB))
        cluster = stack.enter_context(Cluster(tmp_path, count=1, flags=disk_flags(one, two)))
        (node,) = cluster.nodes
        node.prefix = ("env", f"PYTHONPATH={search_path}")
        cluster.start()
        make_bucket(node)
        for number in range(44):
            put_ok(node, f"k{number}", content("body", 256 * KIB))

        assert "have room for" in run_disk(cluster, node, "drain", two).stderr


@needs("tmpfs")
def test_small_disks_fill_are_replaced_and_turn_read_only(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    with ExitStack() as stack:
        for path, size in ((one, 8 * MIB), (two, 16 * MIB)):
            path.mkdir()
            stack.enter_context(tmpfs.small_disk(path, size))
        cluster = stack.enter_context(Cluster(tmp_path, count=1, flags=disk_flags(one, two)))
        (node,) = cluster.nodes
        cluster.start()
        make_bucket(node)
        body, count = content("body", 256 * KIB), 0
        while put(node, f"k{count}", body) == 200:
            count += 1
        assert count * len(body) > 19 * MIB
        put_ok(node, "inline", b"small bodies need no blob disk")
        assert "have room for" in run_disk(cluster, node, "drain", two).stderr

        subprocess.run(["umount", "--lazy", str(one)], check=True)
        try:
            wait_state(cluster, node, one, "missing")
            assert "is not mounted" in run_disk(cluster, node, "add", "--replace", one).stderr
            assert not list(one.iterdir())
        finally:
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m", "tmpfs", str(one)], check=True)
        assert "--replace" in run_disk(cluster, node, "add", one).stderr
        assert disk_ok(cluster, node, "add", "--replace", one)["state"] == "active"
        put_ok(node, "after", body)

        processes = node.children()
        subprocess.run(["mount", "--bind", "-o", "ro", str(two), str(two)], check=True)
        try:
            wait_state(cluster, node, two, "failed")
            put_ok(node, "read-only", body)
            assert node.children() == processes
        finally:
            subprocess.run(["umount", "--lazy", str(two)], check=True)
        assert disk_ok(cluster, node, "add", two)["state"] == "active"

        subprocess.run(["umount", "--lazy", str(one)], check=True)
        try:
            wait_state(cluster, node, one, "missing")
            disk_ok(cluster, node, "remove", one)
            assert "is not mounted" in run_disk(cluster, node, "add", one).stderr
            assert not list(one.iterdir())
        finally:
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m", "tmpfs", str(one)], check=True)


def test_hung_disk_is_given_up_and_its_blobs_return_with_it(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    environment = {"SOS_TEST_DISK_HUNG_S": "5"}
    with Cluster(tmp_path, count=1, flags=disk_flags(one, two), environment=environment) as cluster:
        (node,) = cluster.nodes
        cluster.start()
        make_bucket(node)
        objects = store_objects(node, "a", 16)
        # Opening a FIFO blocks, as every call does on a disk that hangs.
        marker, fifo = (two / "sos-disk").read_bytes(), tmp_path / "fifo"
        os.mkfifo(fifo)
        os.link(fifo, two / "hang")
        (two / "hang").rename(two / "sos-disk")
        wait_state(cluster, node, two, "failed")
        before = blob_names(two)

        def advises_to_check_the_disk():
            return any("mount any disk" in line for line in node.status()["warnings"])

        until(advises_to_check_the_disk, "the unreadable blobs are reported", WAIT_S)
        objects |= store_objects(node, "b", 8)
        assert blob_names(two) == before

        (two / "new").write_bytes(marker)
        (two / "new").rename(two / "sos-disk")
        os.close(os.open(fifo, os.O_RDWR))
        wait_state(cluster, node, two, "active")

        def reads_all():
            return all(get(node, key).body == body for key, body in objects.items())

        until(reads_all, "every object is read", WAIT_S)


def test_write_error_on_one_disk_does_not_stop_the_node(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    with Cluster(tmp_path, count=1, flags=disk_flags(one, two)) as cluster:
        (node,) = cluster.nodes
        cluster.start()
        make_bucket(node)
        processes = node.children()
        (two / "tmp").rename(two / "elsewhere")
        (two / "tmp").touch()  # Only a gateway's write meets this error.
        objects = store_objects(node, "a", 24)
        wait_state(cluster, node, two, "failed")
        check_all(cluster, objects)
        assert node.children() == processes
