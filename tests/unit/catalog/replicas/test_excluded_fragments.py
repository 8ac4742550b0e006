"""`sos recover` counts an encoded blob once, also if its encoding is only in the log."""

import pytest

from sos.catalog.schema.codec import encode_command, encode_entry
from sos.catalog.schema.commands import Operation, RaiseLevel, ReportHolders
from sos.catalog.schema.replicas.erasure import DecodeBlob, SetErasure
from sos.cluster.recovery.excluded_blobs import count_excluded_blobs
from tests.support.samples.catalog import NODES, blob_body, blob_id, put
from tests.support.samples.erasure import SCHEME, SIZE_BYTES, encoding, replacement
from tests.support.samples.uploads import open_catalog

A, B, C, D = NODES
ON_A = encoding().fragments[0]
LOSS = ReportHolders(node=A, sequence=1, gained=(), lost=(ON_A.blob,))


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
def test_blob_is_excluded_below_k_fragments(tmp_path, applied_count, later, kept, expected):
    commands = [put("key", blob_body(1, (A, B, C), size=SIZE_BYTES)), encoding(), *later]
    unapplied = [
        Operation(request_id=bytes(16), first_index=1, command=encode_command(command))
        for command in commands[applied_count:]
    ]
    with open_catalog(tmp_path) as catalog:
        for command in (RaiseLevel(level=13), SetErasure(scheme=SCHEME), *commands[:applied_count]):
            catalog.do(command)

        with catalog.store.view() as view:
            assert count_excluded_blobs(view, [encode_entry(unapplied)], kept) == expected
