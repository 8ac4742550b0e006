"""Nodes with several disks: spreading, lost and returning disks, adding and draining."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import threading
from contextlib import ExitStack

import pytest

from sos.blob.store.layout import FAN_OUT
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import (
    KIB,
    MIB,
    check_all,
    content,
    get,
    make_bucket,
    member_row,
    pulled_blobs,
    put,
    put_ok,
    until,
    wait_in_sync,
)
from tests.support.faults import tmpfs
from tests.support.faults.capabilities import needs

pytestmark = pytest.mark.timeout(400)  # Each test restarts nodes and waits for background work.
_WAIT_S = 90.0


def _blobs(*directories):
    return {
        file.name for root in directories for name in FAN_OUT for file in (root / name).glob("*")
    }


def _flags(*directories):
    return [text for path in directories for text in ("--blob-dir", str(path))]


def _sos(cluster, node, *arguments):
    return subprocess.run(
        [sys.executable, "-m", "sos", *map(str, arguments)],
        env=cluster.environment(node),
        capture_output=True,
        text=True,
        timeout=2 * _WAIT_S,
        check=False,
    )


def _disk(cluster, node, *arguments):
    return _sos(cluster, node, "disk", *arguments, "--admin", f"127.0.0.1:{node.admin_port}")


def _disk_ok(cluster, node, *arguments):
    result = _disk(cluster, node, *arguments, "--json")
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)


def _wait_state(cluster, node, path, state):
    def has_state():
        row = member_row(cluster, node.name) or {}
        disks = (row.get("storage") or {}).get("disks", ())
        return any(disk["path"] == str(path) and disk["state"] == state for disk in disks)

    until(has_state, f"{path} is {state}", _WAIT_S)


def _fill(node, prefix, count, size=32 * KIB):
    objects = {f"{prefix}{n}": content(f"{prefix}{n}", size) for n in range(count)}
    for key, body in objects.items():
        put_ok(node, key, body)
    return objects


def _restart(cluster, node, flags):
    cluster.stop_node(node)
    node.flags = flags
    cluster.start_node(node)
    cluster.wait_ready([node])


def _unmount(path):
    """Leave an empty directory at ``path``, as an unmount does. Return where the files are."""
    away = path.rename(path.with_name(f"{path.name}-away"))
    path.mkdir()
    return away


def test_only_a_lost_disks_replicas_are_restored_and_the_disk_is_used_again(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    with Cluster(tmp_path) as cluster:
        node = cluster.nodes[0]
        node.flags = [*_flags(one, two), "--gateways", "2"]
        cluster.start()
        make_bucket(node)
        objects = _fill(node, "a", 30)
        until(lambda: len(_blobs(one, two)) == 30, "every blob is stored", _WAIT_S)
        cluster.wait_in_sync()
        lost, pulled, processes = _blobs(two), pulled_blobs(node), node.children()
        assert 0 < len(lost) < 30
        assert not _blobs(node.data / "blobs")

        away = _unmount(two)
        _wait_state(cluster, node, two, "missing")
        until(lambda: len(_blobs(one)) == 30, "the replicas are restored", _WAIT_S)
        until(lambda: pulled_blobs(node) - pulled == len(lost), "only they are pulled", _WAIT_S)
        objects |= _fill(node, "b", 4)
        assert node.children() == processes
        _restart(cluster, node, node.flags)
        objects |= _fill(node, "c", 4)
        assert not list(two.iterdir())

        away.rename(two)
        _wait_state(cluster, node, two, "active")
        until(lambda: not _blobs(one) & _blobs(two), "no blob is stored twice", _WAIT_S)
        objects |= _fill(node, "d", 24)
        assert _blobs(two) - lost
        check_all(cluster, objects)


def test_lost_disk_is_restored_with_a_number_of_replicas(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    with Cluster(tmp_path) as cluster:
        node = cluster.nodes[0]
        node.flags = _flags(one, two)
        cluster.start()
        make_bucket(node)
        admin = f"127.0.0.1:{node.admin_port}"
        result = _sos(cluster, node, "cluster", "set", "replicas", "3", "--yes", "--admin", admin)
        assert result.returncode == 0, result.stderr
        objects = _fill(node, "a", 24)
        until(lambda: len(_blobs(one, two)) == 24, "every blob is stored", _WAIT_S)
        _unmount(two)
        until(lambda: len(_blobs(one)) == 24, "the replicas are restored", _WAIT_S)
        check_all(cluster, objects)


def test_node_that_lost_its_data_directory_keeps_the_blobs_on_its_disks(tmp_path):
    with Cluster(tmp_path, environment={"SOS_TEST_WIPED_AWAY_S": "1"}) as cluster:
        node = cluster.nodes[0]
        node.flags = _flags(tmp_path / "one", tmp_path / "two")
        cluster.start()
        make_bucket(node)
        _fill(node, "a", 6)
        cluster.wait_in_sync()
        until(lambda: len(_blobs(tmp_path / "one", tmp_path / "two")) == 6, "stored", _WAIT_S)
        cluster.stop_node(node)
        shutil.rmtree(node.data)
        cluster.start_node(node)
        wait_in_sync(cluster, node, deadline_s=_WAIT_S)
        assert pulled_blobs(node) == 0


def test_disks_are_added_and_drained_under_readers_and_across_a_crash(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    with Cluster(tmp_path, count=1, flags=["--gateways", "2"]) as cluster:
        (node,) = cluster.nodes
        home = node.data / "blobs"
        cluster.start()
        make_bucket(node)
        objects = _fill(node, "old", 12, 512 * KIB)
        assert not (node.data / "disks").exists()
        assert "no other disk" in _disk(cluster, node, "drain", home).stderr
        assert _disk_ok(cluster, node, "add", one)["state"] == "active"
        assert "must not be nested" in _disk(cluster, node, "add", one / "00").stderr
        objects |= _fill(node, "new", 4)

        slow = ["--gateways", "2", "--resync-bytes-s", "1MiB", *_flags(one)]
        _restart(cluster, node, slow)
        before = len(_blobs(home))
        _disk_ok(cluster, node, "drain", home, "--no-wait")
        until(lambda: len(_blobs(home)) < before, "the drain has begun", _WAIT_S)
        node.kill()
        node.flags = ["--gateways", "2"]  # The flag of a disk with blobs is dropped.
        cluster.start_node(node)
        cluster.wait_ready([node])
        until(lambda: not _blobs(home), "the drain has resumed and ended", _WAIT_S)
        _wait_state(cluster, node, home, "standby")
        assert any("no longer in --blob-dir" in line for line in node.status()["warnings"])
        assert "in use" in _disk(cluster, node, "remove", one).stderr

        _disk_ok(cluster, node, "add", two)
        _restart(cluster, node, slow)
        _disk_ok(cluster, node, "drain", one, "--no-wait")
        until(lambda: _blobs(two), "the drain has begun", _WAIT_S)
        assert _disk_ok(cluster, node, "add", one)["state"] == "active"  # This cancels the drain.
        objects |= _fill(node, "cancelled", 8)
        assert "failed" not in _disk(cluster, node, "list").stdout
        wrong, done = [], threading.Event()

        def read():
            while not done.is_set():
                wrong.extend(key for key, body in objects.items() if get(node, key).body != body)

        reader = threading.Thread(target=read)
        reader.start()
        try:
            assert _disk_ok(cluster, node, "drain", one)["state"] == "drained"
        finally:
            done.set()
            reader.join()
        assert not wrong
        assert (len(_blobs(one)), len(_blobs(two))) == (0, len(objects))

        admin = f"127.0.0.1:{node.admin_port}"
        assert _sos(cluster, node, "scrub", "--now", "--admin", admin).returncode == 0
        cluster.stop_node(node)
        assert _sos(cluster, node, "verify", node.data).returncode == 0
        _unmount(two)
        result = _sos(cluster, node, "verify", node.data)
        assert result.returncode != 0
        assert "the disk is missing" in " ".join(result.stdout.split())


def test_foreign_and_overlapping_directories_are_refused(tmp_path):
    one, link, used = tmp_path / "one", tmp_path / "link", tmp_path / "used"
    with Cluster(tmp_path / "first", count=1, flags=_flags(one)) as cluster:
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
            ((one,), "of another cluster"),
        ):
            result = _sos(cluster, node, *cluster.arguments(node), *_flags(*paths))
            assert result.returncode == 2, result.stderr
            assert reason in result.stderr
            assert "Traceback" not in result.stderr


@needs("tmpfs")
def test_small_disks_fill_are_replaced_and_turn_read_only(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    with ExitStack() as stack:
        for path, size in ((one, 8 * MIB), (two, 16 * MIB)):
            path.mkdir()
            stack.enter_context(tmpfs.small_disk(path, size))
        cluster = stack.enter_context(Cluster(tmp_path, count=1, flags=_flags(one, two)))
        (node,) = cluster.nodes
        cluster.start()
        make_bucket(node)
        body, count = content("body", 256 * KIB), 0
        while put(node, f"k{count}", body) == 200:
            count += 1
        assert count * len(body) > 19 * MIB
        put_ok(node, "inline", b"small bodies need no blob disk")
        assert "have room for" in _disk(cluster, node, "drain", two).stderr

        subprocess.run(["umount", "--lazy", str(one)], check=True)
        try:
            _wait_state(cluster, node, one, "missing")
            assert "is not mounted" in _disk(cluster, node, "add", "--replace", one).stderr
            assert not list(one.iterdir())
        finally:
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m", "tmpfs", str(one)], check=True)
        assert "--replace" in _disk(cluster, node, "add", one).stderr
        assert _disk_ok(cluster, node, "add", "--replace", one)["state"] == "active"
        put_ok(node, "after", body)

        processes = node.children()
        subprocess.run(["mount", "--bind", "-o", "ro", str(two), str(two)], check=True)
        try:
            _wait_state(cluster, node, two, "failed")
            put_ok(node, "read-only", body)
            assert node.children() == processes
        finally:
            subprocess.run(["umount", "--lazy", str(two)], check=True)
        assert _disk_ok(cluster, node, "add", two)["state"] == "active"

        subprocess.run(["umount", "--lazy", str(one)], check=True)
        try:
            _wait_state(cluster, node, one, "missing")
            _disk_ok(cluster, node, "remove", one)
            assert "is not mounted" in _disk(cluster, node, "add", one).stderr
            assert not list(one.iterdir())
        finally:
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m", "tmpfs", str(one)], check=True)


def test_hung_disk_is_given_up_and_its_blobs_return_with_it(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    environment = {"SOS_TEST_DISK_HUNG_S": "5"}
    with Cluster(tmp_path, count=1, flags=_flags(one, two), environment=environment) as cluster:
        (node,) = cluster.nodes
        cluster.start()
        make_bucket(node)
        objects = _fill(node, "a", 16)
        # Opening a FIFO blocks, as every call does on a disk that hangs.
        marker, fifo = (two / "sos-disk").read_bytes(), tmp_path / "fifo"
        os.mkfifo(fifo)
        os.link(fifo, two / "hang")
        (two / "hang").rename(two / "sos-disk")
        _wait_state(cluster, node, two, "failed")
        before = _blobs(two)

        def advises_to_check_the_disk():
            return any("mount any disk" in line for line in node.status()["warnings"])

        until(advises_to_check_the_disk, "the unreadable blobs are reported", _WAIT_S)
        objects |= _fill(node, "b", 8)
        assert _blobs(two) == before

        (two / "new").write_bytes(marker)
        (two / "new").rename(two / "sos-disk")
        os.close(os.open(fifo, os.O_RDWR))
        _wait_state(cluster, node, two, "active")

        def reads_all():
            return all(get(node, key).body == body for key, body in objects.items())

        until(reads_all, "every object is read", _WAIT_S)


def test_write_error_on_one_disk_does_not_stop_the_node(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    with Cluster(tmp_path, count=1, flags=_flags(one, two)) as cluster:
        (node,) = cluster.nodes
        cluster.start()
        make_bucket(node)
        processes = node.children()
        (two / "tmp").rename(two / "elsewhere")
        (two / "tmp").touch()  # Only a gateway's write meets this error.
        objects = _fill(node, "a", 24)
        _wait_state(cluster, node, two, "failed")
        check_all(cluster, objects)
        assert node.children() == processes
