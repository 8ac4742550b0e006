"""The code around the codecs keeps a later field, and never stores it below its level.

Each test runs in a copy of the source whose records have new fields.
"""

import shutil
import subprocess
import sys

import pytest

from sos.base.features import LEVEL
from sos.service.mirror.inventory import _headers_digest
from tests.support.cluster.nodes import REPOSITORY
from tests.support.samples.catalog import object_record

NEXT = LEVEL + 1
# The new field ``color`` follows each of these lines.
LAST_FIELDS = {
    "model.py": (
        "    switch: Switch | None = None",
        "    window: Window | None = None",
        "    redirect_location: str",
    ),
    "results.py": ("    existed: bool",),
}
PRELUDE = f"""
from copy import replace
from pathlib import Path
import pytest
from sos.base.errors import FatalStop
from sos.catalog.rules.view import Decision, PutBucket
from sos.catalog.schema.commands import RaiseLevel
from sos.catalog.schema.results import Done
from sos.catalog.schema.snapshots.history import CreateSnapshot
from sos.catalog.store.writing import apply
from tests.support.samples.catalog import ROOT, object_record, put
from tests.support.samples.uploads import open_catalog

NEXT = {NEXT}

def apply_decision(catalog, *writes, result=Done(), level=NEXT):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(apply, "decide", lambda *_: Decision(result, writes))
        catalog.do(RaiseLevel(level=level))
"""


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    tree = tmp_path_factory.mktemp("source")
    shutil.copytree(REPOSITORY / "sos", tree / "sos")
    (tree / "tests").symlink_to(REPOSITORY / "tests")
    with (tree / "sos/base/features.py").open("a") as features:
        features.write(f"LEVEL = {NEXT}\n")
    for name, starts in LAST_FIELDS.items():
        module = tree / "sos/catalog/schema" / name
        lines = module.read_text().splitlines()
        for start in starts:
            (index,) = (index for index, line in enumerate(lines) if line.startswith(start))
            lines.insert(index + 1, f'    color: Annotated[str, Since({NEXT})] = ""')
        imports = ["from typing import Annotated", "from sos.shared.since import Since"]
        index = next(index for index, line in enumerate(lines) if line.startswith("from "))
        module.write_text("\n".join([*lines[:index], *imports, *lines[index:]]))
    return tree


@pytest.fixture
def run_script(source, tmp_path):
    def run(script):
        command = [sys.executable, "-c", f"{PRELUDE}\nDATA = Path({str(tmp_path)!r})\n{script}"]
        done = subprocess.run(command, cwd=source, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    return run


def test_write_keeps_the_later_fields_of_its_bucket(run_script):
    script = """
with open_catalog(DATA) as catalog:
    apply_decision(catalog, PutBucket(replace(catalog.bucket(), color="red")))
    catalog.do(put("k"))
    print(catalog.bucket().object_count, catalog.bucket().color)
"""
    assert run_script(script) == "1 red"


def test_write_keeps_the_later_fields_of_the_history(run_script):
    script = """
with open_catalog(DATA) as catalog:
    catalog.do(put("k", None))
    catalog.do(CreateSnapshot(access_key=ROOT, bucket="bucket", name="first", now_ms=1))
    bucket = catalog.bucket()
    history = bucket.history._replace(color="red")
    apply_decision(catalog, PutBucket(replace(bucket, history=history)))
    catalog.do(put("k", None))
    print(catalog.bucket().history.image_count, catalog.bucket().history.color)
"""
    assert run_script(script) == "1 red"


@pytest.mark.parametrize(
    "decision", ['PutBucket(replace(catalog.bucket(), color="red"))', 'result=Done(color="red")']
)
def test_rule_cannot_set_a_field_above_the_level_of_the_catalog(run_script, decision):
    run_script(f"""
with pytest.raises(FatalStop, match="needs feature level"), open_catalog(DATA) as catalog:
    apply_decision(catalog, {decision}, level=NEXT - 1)
""")


def test_unset_header_does_not_change_what_mirrors_compare(run_script):
    script = """
from sos.service.mirror.inventory import _headers_digest
record = object_record()
colored = replace(record, headers=replace(record.headers, color="red"))
assert _headers_digest(colored) != _headers_digest(record)
print(_headers_digest(record).hex())
"""
    assert run_script(script) == _headers_digest(object_record()).hex()
