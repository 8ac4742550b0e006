"""A blob disk serves one data directory, also after that directory is copied, moved or lost."""

import shutil
import subprocess

import pytest

from sos.blob.disks.record import Marker, read_marker, write_marker
from sos.cluster.disks.ownership import OWNER_NAME
from tests.support.cluster.disks import (
    WAIT_S,
    blob_names,
    disk_flags,
    restart,
    run_sos,
    store_objects,
    unmount,
    wait_readable,
    wait_state,
)
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import (
    delete_ok,
    make_bucket,
    pulled_blobs,
    until,
    wait_in_sync,
)
from tests.support.cluster.operator import refusal, run, run_json

pytestmark = pytest.mark.timeout(400)  # Each test restarts nodes several times.


def _copy(source, target):
    target.parent.mkdir(exist_ok=True)
    subprocess.run(["cp", "-a", source, target], check=True)


def _accept_copy(cluster, node):
    result = run_sos(cluster, node, "rejoin", node.data, "--moved", "--yes")
    assert result.returncode == 0, result.stderr
    return result.stdout


def _refused_start(cluster, node, *flags):
    result = run_sos(cluster, node, *cluster.arguments(node), *flags)
    assert result.returncode == 2, result.stderr
    assert "Traceback" not in result.stderr
    return result.stderr


def _files(disk):
    return sorted(disk.rglob("*"))


def _states(node):
    return [row["state"] for row in run_json(node, "disk", "list")[1:]]


def test_copied_directory_takes_only_a_named_disk_of_a_stopped_original(tmp_path):
    disk = tmp_path / "disk"
    with (
        Cluster(tmp_path / "first", count=1, flags=disk_flags(disk)) as first,
        Cluster(tmp_path / "second", count=1) as second,
    ):
        (original,), (copy,) = first.nodes, second.nodes
        first.start()
        make_bucket(original)
        objects = store_objects(original, "a", 4)
        first.stop_node(original)
        _copy(original.data, copy.data)
        first.start()
        assert f"--blob-dir {disk}" in _accept_copy(second, copy)

        files = _files(disk)
        assert "in use by a running node" in _refused_start(second, copy, *disk_flags(disk))
        second.start()
        assert _states(copy) == ["missing"]
        delete_ok(copy, "a0")
        assert "in use by a running node" in refusal(copy, "disk", "add", str(disk))
        assert _files(disk) == files
        wait_readable(original, objects)

        del objects["a0"]
        first.stop_node(original)
        restart(second, copy, [])
        assert _states(copy) == ["missing"]
        run_json(copy, "disk", "add", str(disk))
        wait_readable(copy, objects)
        second.stop_node(copy)

        files = _files(disk)
        first.start()  # Its usual flag does not take the disk back.
        assert _states(original) == ["missing"]
        assert "was taken over" in refusal(original, "disk", "add", str(disk))
        assert _files(disk) == files
        run_json(original, "disk", "add", "--take-back", str(disk))
        wait_readable(original, objects)


def _remove_tokens(data, disk):
    """Leave the directory and its disk as release 0.5.0 wrote them."""
    (data / OWNER_NAME).unlink()
    marker = read_marker(str(disk))
    write_marker(
        str(disk), Marker(cluster=marker.cluster, node=marker.node, disk_id=marker.disk_id)
    )


def test_disk_without_a_token_stays_with_its_directory_after_a_cold_copy(tmp_path):
    disk, copied_disk = tmp_path / "disk", tmp_path / "copied"
    with (
        Cluster(tmp_path / "first", count=1, flags=disk_flags(disk)) as first,
        Cluster(tmp_path / "second", count=1) as second,
    ):
        (node,), (copy,) = first.nodes, second.nodes
        first.start()
        make_bucket(node)
        objects = store_objects(node, "a", 4)
        first.stop_node(node)
        _remove_tokens(node.data, disk)
        _copy(node.data, copy.data)
        _copy(disk, copied_disk)
        _accept_copy(second, copy)
        second.start()
        assert _states(copy) == ["missing"]
        restart(second, copy, disk_flags(copied_disk))
        wait_readable(copy, objects)
        second.stop_node(copy)

        node.flags = []
        first.start()
        objects |= store_objects(node, "b", 1)
        wait_readable(node, objects)
        assert len(blob_names(disk)) == len(objects)


def test_single_node_survives_an_unmounted_then_moved_directory_and_swapped_disks(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"

    def swap():
        aside = one.rename(tmp_path / "aside")
        two.rename(one)
        aside.rename(two)

    with Cluster(tmp_path, count=1, flags=disk_flags(one, two)) as cluster:
        (node,) = cluster.nodes
        cluster.start()
        make_bucket(node)
        objects = store_objects(node, "a", 16)
        until(lambda: run(node, "doctor").exit_code == 0, "the node is healthy", WAIT_S)
        assert "several drives" in run(node, "doctor").stdout
        for command in ("doctor", "status"):
            assert "the loss of one disk would lose data" in run(node, command).stdout
        cluster.stop_node(node)
        away, files = unmount(node.data), _files(one)
        assert f"the data directory {node.data} is empty" in _refused_start(cluster, node)
        assert _files(one) == files
        node.data.rmdir()  # It is still empty, as `sos restore` requires.

        _copy(away, node.data)
        _accept_copy(cluster, node)
        swap()
        cluster.start()
        wait_readable(node, objects)

        for options in ((), ("--replace",)):
            swap()
            wait_state(cluster, node, one, "missing")
            run_json(node, "disk", "add", *options, str(one))
            assert _states(node) == ["active", "active"]
            wait_readable(node, objects)


def test_seeds_with_marked_disks_wait_for_their_cluster_and_rebuilt_ones_keep_them(tmp_path):
    with Cluster(tmp_path, environment={"SOS_TEST_WIPED_AWAY_S": "1"}) as cluster:
        for node in cluster.nodes:
            node.flags = disk_flags(tmp_path / f"{node.name}-disk")
        first, *others = cluster.nodes
        cluster.start()
        make_bucket(first)
        objects = store_objects(first, "a", 4)
        until(lambda: len(blob_names(tmp_path / "n1-disk")) == 4, "n1 has every blob", WAIT_S)
        for node in cluster.nodes:
            cluster.stop_node(node)
        away = {node.name: unmount(node.data) for node in cluster.nodes}
        for node in cluster.nodes:
            cluster.start_node(node)

        def only_the_disks_prevent_formation():
            reasons = [(node.status() or {}).get("waiting", []) for node in cluster.nodes]
            return all(len(one) == 1 and "forms no new cluster" in one[0] for one in reasons)

        cluster.wait(only_the_disks_prevent_formation, "the seeds wait", deadline_s=WAIT_S)
        for node in others:
            cluster.stop_node(node)
        for node in others:
            shutil.rmtree(node.data)
            away[node.name].rename(node.data)
            cluster.start_node(node)
        cluster.wait_ready(deadline_s=WAIT_S)
        wait_in_sync(cluster, first, deadline_s=WAIT_S)
        assert pulled_blobs(first) == 0

        cluster.stop_node(first)
        result = run_sos(cluster, first, "rejoin", first.data, "--yes", "--force")
        assert result.returncode == 0, result.stderr
        first.flags = []
        cluster.start_node(first)
        cluster.wait_ready(deadline_s=WAIT_S)
        assert _states(first) == ["active"]
        wait_readable(first, objects)
