"""The placement policy in the catalog, and the write quorum that apply enforces under it."""

from contextlib import closing

import pytest

from sos.base.errors import NewerFormat
from sos.base.packing import pack
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema import keys, records
from sos.catalog.schema.replicas.placement import (
    NodeCapacity,
    NodePlacement,
    PlacementPolicy,
    RecordCapacities,
    SetNodeOut,
    SetReplicas,
)
from sos.catalog.schema.results import Done, Rejection, Stored
from sos.cluster.schedulers.capacities import changed_capacities
from sos.status.capacity_types import BlobDisk, StorageReport
from tests.support.catalog.master_keys import UNCHANGED, Catalog
from tests.support.samples.catalog import NODES, blob_body, blob_id, member, put


@pytest.fixture
def catalog(tmp_path):
    harness = Catalog(tmp_path / "catalog")
    with closing(harness.store):
        yield harness


def policy(catalog):
    with catalog.store.view() as view:
        return placement_policy(view)


def capacities(*names):
    nodes = tuple(NodeCapacity(name=name, zone="a", capacity_bytes=9) for name in names)
    return RecordCapacities(nodes=nodes)


def test_more_replicas_than_members_are_rejected(catalog):
    assert catalog.do(SetReplicas(replicas=4)) is Rejection.MEMBERS_TOO_FEW
    assert policy(catalog) == PlacementPolicy()


def test_holders_are_counted_under_the_policy_at_apply(catalog):
    catalog.do(SetReplicas(replicas=1))
    assert isinstance(catalog.do(put("a", blob_body(1, NODES[:1]))), Stored)
    catalog.do(SetReplicas(replicas=3))
    assert catalog.do(put("b", blob_body(2, NODES[:1]))) is Rejection.HOLDERS_TOO_FEW
    assert isinstance(catalog.do(put("b", blob_body(2, NODES[:2]))), Stored)


def test_revision_rises_only_with_a_reason_to_rebalance(catalog):
    assert catalog.do(capacities("n1")) == UNCHANGED
    catalog.do(SetReplicas(replicas=2))
    for command, result, revision in (
        (capacities("n1", "no-member"), Done(), 2),
        (capacities("n1"), UNCHANGED, 2),
        (SetNodeOut(name="n1", is_out=True), Done(), 2),
        (SetNodeOut(name="n1", is_out=False), Done(), 3),
    ):
        assert (catalog.do(command), policy(catalog).revision) == (result, revision)
    assert policy(catalog).nodes == (NodePlacement(name="n1", zone="a", weight=9),)


@pytest.mark.parametrize(
    ("zone", "total_bytes", "other_disk", "recorded"),
    [
        ("a", 1050, "drained", []),
        ("a", 500, "failed", []),
        ("a", 2000, "drained", [("a", 2000)]),
        ("b", 1050, "drained", [("b", 1000)]),
    ],
)
def test_leader_records_only_real_changes(zone, total_bytes, other_disk, recorded):
    before = PlacementPolicy(replicas=1, nodes=(NodePlacement(name="n1", zone="a", weight=1000),))
    disks = [BlobDisk(path="/a", total_bytes=total_bytes), BlobDisk(path="/b", state=other_disk)]
    reports = {NODES[0]: StorageReport(zone=zone, disks=disks, capacity_bytes=total_bytes)}
    changed = changed_capacities(before, [member(node) for node in NODES], reports.get)
    assert [(node.zone, node.capacity_bytes) for node in changed] == recorded


def test_blob_record_of_a_newer_version_is_never_taken_for_whole_replicas():
    row_key = keys.blob_key(blob_id(1))
    fragments = [4, 2, [0, 1, 2]]
    stored = records.seal(row_key, pack((35, 3, 100, b"crc64crc", 1, NODES[:3], fragments)))
    with pytest.raises(NewerFormat):
        records.decode_blob(row_key, stored)
    with pytest.raises(NewerFormat):
        records.with_holders(row_key, stored, tuple)
