"""The recipe for a new field works on the real classes, in a copy of the source."""

import shutil
import subprocess
import sys

from sos.base.features import LEVEL
from sos.catalog.schema.codec import encode_command
from tests.support.cluster.nodes import REPOSITORY
from tests.support.samples.codec_cases import ALL_COMMANDS

NEXT = LEVEL + 1
# Each new line, by the start of the line in model.py that it precedes.
NEW_LINES = {
    "    redirect_location: str": f'color: Annotated[str, Since({NEXT})] = ""',
    "    is_exempt: bool": f"heat: Annotated[int, Since({NEXT})] = 0",
}
CHECKS = f"""
from copy import replace
from pathlib import Path
from sos.catalog.schema import keys, records
from sos.catalog.schema.decoded_entry import decode_operations
from sos.catalog.schema.codec import *
from sos.catalog.schema.commands import Idempotent, Operation, RaiseLevel, Transact
from sos.catalog.schema.model import StoredHeaders
from tests.support.samples.catalog import ROOT, blob_body, put, put_key
from tests.support.samples.codec_cases import ALL_COMMANDS
from tests.support.samples.uploads import open_catalog

headers = StoredHeaders(color="red", redirect_location="/new")
body = blob_body(1)
write = replace(put("k", body), headers=headers)
writes = tuple(put_key(str(number), headers=StoredHeaders(color="red")) for number in range(16))
batch = Transact(access_key=ROOT, bucket="bucket", modified_ms=1, operations=writes)
retried = Idempotent(fingerprint=bytes(32), now_ms=1, write=batch)
for command in (write, batch, retried, RaiseLevel(level={NEXT})):
    data = encode_command(command)
    assert command_level(data) == {NEXT} and decode_command(data) == command
data = encode_command(retried)
assert command_weight(data) > 10 * len(data)
entry = encode_entry([Operation(request_id=bytes(16), first_index=1, command=data)])
assert decode_operations(entry).is_bulk

with open_catalog(Path("data")) as catalog:
    catalog.do(write)
    bucket_id = catalog.bucket().bucket_id
    with catalog.store.view() as view:
        assert view.level() == {NEXT}
        record = view.object(bucket_id, "k")
        assert record.headers == headers
        assert [version.key for version in view.list_versions(bucket_id, limit=9).versions] == ["k"]
        blob = replace(view.blob(body.blob), heat=3)

row_key = keys.object_key(bucket_id, b"k")
for is_marker in (False, True):
    changed = replace(record, is_marker=is_marker, older=1)
    value = records.seal(row_key, records.encode_object(changed))
    assert records.is_marker_row(value) == is_marker
    assert records.has_acl_and_older(row_key, value) == (False, True)

row_key = keys.blob_key(blob.blob)
value = records.seal(row_key, records.encode_blob(blob))
row, _, _ = records.with_holders(row_key, value, lambda _: ())
assert records.decode_blob(row_key, records.seal(row_key, row)) == replace(blob, holders=())

for name, sample in ALL_COMMANDS.items():
    print(name, encode_command(sample).hex())
"""


def test_one_line_adds_a_field(tmp_path):
    shutil.copytree(REPOSITORY / "sos", tmp_path / "sos")
    (tmp_path / "tests").symlink_to(REPOSITORY / "tests")
    (tmp_path / "data").mkdir()
    with (tmp_path / "sos/base/features.py").open("a") as features:
        features.write(f"LEVEL = {NEXT}\n")
    model = tmp_path / "sos/catalog/schema/model.py"
    source = model.read_text().replace("from typing import ", "from typing import Annotated, ")
    for start, line in NEW_LINES.items():
        assert source.count(start) == 1
        source = source.replace(start, f"    {line}\n{start}")
    model.write_text(source)

    output = subprocess.check_output([sys.executable, "-c", CHECKS], cwd=tmp_path, text=True)

    unchanged = [f"{name} {encode_command(sample).hex()}" for name, sample in ALL_COMMANDS.items()]
    assert output.splitlines() == unchanged
