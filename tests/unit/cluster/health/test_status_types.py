"""The typed status tolerates the documents of other releases."""

import pytest

from sos.base.packing import pack, unpack
from sos.cluster.peers import messages
from sos.status.status_types import (
    ClusterStatus,
    LeaderTable,
    MemberStatus,
    ResyncProgress,
    SnapshotDownload,
    UnformedStatus,
    parse_status,
    to_document,
)

ROW = MemberStatus(
    name="n1",
    resync=ResyncProgress(blobs_done=1, blobs_total=2),
    catalog_copy=SnapshotDownload("n2", 1, 2, 3, ""),
    settings={"--s3-domain": ""},
)


@pytest.mark.parametrize(
    "status",
    [
        ClusterStatus(cluster_id="00", node="n1@0", members=[ROW]),
        UnformedStatus(node="n1@0", waiting=["waiting for n2"]),
    ],
)
def test_status_survives_a_round_trip(status):
    assert parse_status(to_document(status)) == status


def test_table_survives_a_round_trip():
    table = LeaderTable(members=[ROW], acknowledged_index=7, warnings=["w"], risk=[0, None])
    _, *fields = unpack(messages.Table(table).encode())
    assert messages.decode(pack([4, *fields])).table == table


def test_unknown_fields_are_ignored_and_missing_fields_take_defaults():
    table = messages.decode(pack([4, {"members": [{"name": "n1", "later": 1}], "later": 2}])).table
    assert table == LeaderTable(members=[MemberStatus(name="n1")])


@pytest.mark.parametrize("table", [5, {"members": [1]}, {"members": [{"name": 1}]}])
def test_malformed_table_is_rejected(table):
    with pytest.raises(messages.InvalidMessage):
        messages.decode(pack([4, table]))
