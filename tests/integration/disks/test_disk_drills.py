"""An operator's drills with blob disks, as another member reports them.

Most tests share one cluster with two replicas, encryption, versioning and two disks in each node.
"""

import shutil

import pytest

from sos.base.names.node_id import name_of
from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.runbooks import Runbook
from tests.support.cluster.balancing import has_weights, is_balanced, set_replicas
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
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.objects import (
    KIB,
    MIB,
    enable_versioning,
    make_bucket,
    metric,
    referenced_blobs,
    until,
)
from tests.support.cluster.operator import refusal, run, run_json
from tests.support.faults import tmpfs
from tests.support.faults.capabilities import needs

pytestmark = pytest.mark.timeout(400)  # The drills wait for repairs and rebuilds.


def _disks(node):
    return [node.data.with_name(f"{node.name}-{letter}") for letter in "ab"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    environment = {"SOS_TEST_WIPED_AWAY_S": "1", "SOS_MASTER_KEY": MASTER_KEY}
    with Cluster(tmp_path_factory.mktemp("drills"), environment=environment) as running:
        for node in running.nodes:
            node.flags = disk_flags(*_disks(node))
        running.start()
        running.wait_in_sync()
        yield running


@pytest.fixture(scope="module")
def objects(cluster):
    node = cluster.nodes[0]
    set_replicas(node, 2)
    until(lambda: run(node, "encryption", "enable").exit_code == 0, "encryption is on", WAIT_S)
    make_bucket(node)
    enable_versioning(node)
    return store_objects(node, "a", 24)


def _followers(cluster):
    leader = cluster.leader()
    return [node for node in cluster.nodes if node is not leader]


def _wait_finding(node, runbook, *words):
    """Return all findings, once one with ``runbook`` has all of ``words``."""

    def findings():
        found = diagnose(node.status())
        texts = [one.what for one in found if one.runbook is runbook]
        return found if any(all(str(word) in text for word in words) for text in texts) else None

    return until(findings, f"the doctor reports {words}", WAIT_S)


def _disk_metric(node, name, path):
    lines = node.admin("/metrics")[1].splitlines()
    series = f"sos_member_blob_disk_{name}{{"
    return [
        float(one.split()[-1]) for one in lines if one.startswith(series) and f'"{path}"' in one
    ]


def _wait_repaired(cluster, objects):
    def has_two_replicas():
        held = [name for node in cluster.nodes for name in blob_names(*_disks(node))]
        return sum(held.count(name) >= 2 for name in set(held)) >= len(objects)

    node = cluster.nodes[0]
    until(has_two_replicas, "every blob is on two nodes", WAIT_S)
    until(lambda: metric(node, "sos_survives_disk_loss") == 1, "a disk may be lost", WAIT_S)
    wait_readable(node, objects)


@needs("tmpfs")
def test_nearly_full_disk_is_reported(cluster, objects, tmp_path):
    asked, node = _followers(cluster)
    disk = tmp_path / "sos"
    with tmpfs.small_disk(tmp_path, 16 * MIB):
        run_json(node, "disk", "add", str(disk))
        (tmp_path / "filler").write_bytes(bytes(15 * MIB - 200 * KIB))
        _wait_finding(asked, Runbook.DISK_FILLING, disk, node.name)
        assert "NEARLY FULL" in run(asked, "status").stdout
        (free_bytes,) = _disk_metric(asked, "free_bytes", disk)
        assert free_bytes < 2 * MIB
        run_json(node, "disk", "drain", str(disk))
        until(lambda: not _disk_metric(asked, "free_bytes", disk), "the series has ended", WAIT_S)
    _wait_repaired(cluster, objects)


def test_all_disks_are_unmounted_then_one_returns_and_one_is_replaced(cluster, objects):
    asked, node = _followers(cluster)
    one, two = _disks(node)
    away = unmount(one)
    shutil.rmtree(unmount(two))
    found = _wait_finding(asked, Runbook.BLOB_DISK_FAILED, one, two)
    assert Runbook.DISK_LOW not in {finding.runbook for finding in found}
    assert "NO DISK" in run(asked, "status").stdout
    assert _disk_metric(asked, "failed", two) == [1]

    away.rename(one)
    wait_state(cluster, node, one, "active")
    assert "--replace" in refusal(node, "disk", "add", str(two))
    run_json(node, "disk", "add", "--replace", str(two))
    _wait_repaired(cluster, objects)


def test_flag_is_forgotten_before_and_after_the_data_directory_is_lost(cluster, objects):
    asked, node = _followers(cluster)
    one, two = _disks(node)
    restart(cluster, node, disk_flags(one))
    _wait_finding(asked, Runbook.OTHER_WARNINGS, two, "--blob-dir")

    cluster.stop_node(node)
    shutil.rmtree(node.data)
    cluster.start_node(node)
    cluster.wait_ready(deadline_s=WAIT_S)
    assert run_json(node, "disk", "add", str(two))["state"] == "active"
    node.flags = disk_flags(one, two)
    _wait_repaired(cluster, objects)


def test_one_node_is_recovered_and_the_others_rejoin_with_their_disks(cluster, objects):
    survivor, *others = cluster.nodes
    cluster.wait_in_sync()
    for node in cluster.nodes:
        cluster.stop_node(node)
    shutil.rmtree(survivor.data / "journal")
    result = run_sos(cluster, survivor, "recover", survivor.data, "--only", "n1", "--yes")
    assert result.returncode == 0, result.stderr
    for node in others:
        result = run_sos(cluster, node, "rejoin", node.data, "--yes", "--force")
        assert result.returncode == 0, result.stderr
    cluster.start(ready_s=WAIT_S)
    _wait_repaired(cluster, objects)


def test_member_with_the_only_replicas_on_a_missing_disk_is_not_removed(tmp_path):
    with Cluster(tmp_path, count=2) as cluster:
        for node in cluster.nodes:
            node.flags = disk_flags(*_disks(node))
        cluster.start()
        cluster.wait_in_sync()
        asked, (node,) = cluster.leader(), _followers(cluster)
        set_replicas(asked, 1)
        until(lambda: has_weights(asked), "the placement is settled", WAIT_S)
        make_bucket(asked)
        objects = store_objects(asked, "a", 24)
        # The first blobs may still move, and the file of a dropped replica stays for a while.
        until(lambda: is_balanced(asked), "each blob is only on its target", WAIT_S)
        held = {
            record.blob.hex()
            for record in referenced_blobs(asked)
            if name_of(record.holders[0]) == node.name
        }
        count, disk = max((len(blob_names(one) & held), one) for one in _disks(node))
        away = unmount(disk)
        wait_state(cluster, node, disk, "missing")

        assert f"`--lost {count}`" in refusal(asked, "member", "remove", node.name)

        away.rename(disk)
        wait_state(cluster, node, disk, "active")
        assert run(asked, "member", "remove", node.name).exit_code == 0
        wait_readable(asked, objects)
