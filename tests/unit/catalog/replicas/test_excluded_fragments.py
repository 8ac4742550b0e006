"""`sos recover` counts an encoded blob once, also if its encoding is only in the log."""

import pytest

from sos.catalog.schema.codec import encode_command, encode_entry
from sos.catalog.schema.commands import Operation, RaiseLevel, ReportHolders
from sos.catalog.schema.replicas.erasure import DecodeBlob, SetErasure
from sos.catalog.schema.replicas.placement import SetReplicas
from sos.cluster.recovery.excluded_blobs import count_excluded_blobs
from tests.support.samples.catalog import NODES, blob_body, blob_id, put
from tests.support.samples.erasure import (
    SCHEME,
    SIZE_BYTES,
    encoded_body,
    encoding,
    replacement,
    set_members,
    writes_of,
)
from tests.support.samples.uploads import open_catalog

A, B, C, D = NODES
ON_A = encoding().fragments[0]
LOSS = ReportHolders(node=A, sequence=1, gained=(), lost=(ON_A.blob,))


def count(directory, applied, unapplied, kept):
    operations = [
        Operation(request_id=bytes(16), first_index=1, command=encode_command(command))
        for command in unapplied
    ]
    with open_catalog(directory) as catalog:
        set_members(catalog, *NODES)
        for command in (
            RaiseLevel(level=13),
            SetReplicas(replicas=3),
            SetErasure(scheme=SCHEME),
            *applied,
        ):
            catalog.do(command)
        with catalog.store.view() as view:
            return count_excluded_blobs(view, [encode_entry(operations)], kept)


@pytest.mark.parametrize(
    "first",
    [[put("key", blob_body(1, size=SIZE_BYTES)), encoding()], [put("key", encoded_body())]],
    ids=["later", "on arrival"],
)
@pytest.mark.parametrize("applied_count", [0, 1, 2])
@pytest.mark.parametrize(
    ("later", "kept", "expected"),
    [
        ([], {A, B}, 0),
        ([], {A}, 1),
        ([], {D}, 1),
        ([LOSS], {A, B}, 1),
        ([LOSS], {B, C}, 0),
        ([replacement(ON_A, D)], {A, B}, 1),
        ([replacement(ON_A, D)], {B, C}, 0),
        ([DecodeBlob(blob=blob_id(1), holders=(C, D), checked_index=0)], {A, B}, 1),
    ],
)
def test_blob_is_excluded_below_k_fragments(tmp_path, first, applied_count, later, kept, expected):
    commands = [*first, *later]
    assert count(tmp_path, commands[:applied_count], commands[applied_count:], kept) == expected


@pytest.mark.parametrize("kind", writes_of(None))
@pytest.mark.parametrize("body", [blob_body(1, (A, B)), encoded_body()], ids=["whole", "encoded"])
@pytest.mark.parametrize(("kept", "expected"), [({C}, 1), ({B, C}, 0)])
def test_body_of_every_unapplied_write_is_counted(tmp_path, kind, body, kept, expected):
    assert count(tmp_path, [], [writes_of(body)[kind]], kept) == expected


def test_resent_write_does_not_hide_a_later_loss(tmp_path):
    write = put("key", encoded_body())
    assert count(tmp_path, [write, LOSS], [write], {A, B}) == 1
