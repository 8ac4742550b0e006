"""`scripts/dump_catalog.py` shows every form of row, and reports only real damage."""

import json
import runpy
from copy import replace

import pytest

from sos.base.features import LEVEL, LEVEL_HOLDER_INDEX
from sos.base.packing import pack, unpack
from sos.catalog.schema import keys, records
from sos.catalog.schema.commands import Idempotent, RaiseLevel
from sos.catalog.schema.replicas.placement import SetReplicas
from tests.support.cluster.nodes import REPOSITORY
from tests.support.samples.catalog import blob_body, put
from tests.support.samples.codec_cases import CASES, KEY
from tests.support.samples.uploads import open_catalog


@pytest.fixture(scope="module")
def script():
    return runpy.run_path(str(REPOSITORY / "scripts/dump_catalog.py"))


def shown(script, row_key, body):
    return json.loads(json.dumps(script["content"](row_key, records.seal(row_key, body))))


def test_saved_results_and_indexes_are_no_damage(script, tmp_path):
    with open_catalog(tmp_path) as catalog:
        catalog.do(RaiseLevel(level=LEVEL_HOLDER_INDEX))
        catalog.do(SetReplicas(replicas=2))
        catalog.do(Idempotent(fingerprint=bytes(32), now_ms=1, write=put("k", blob_body(1))))
    rows = list(script["rows"](tmp_path))

    for row_key, value in rows:
        script["content"](row_key, value)

    tables = {keys.table_name(row_key) for row_key, _ in rows}
    assert {"invocations", "invocations_by_expiry", "blobs_by_holders"} <= tables


def test_extended_row_shows_its_base_form_and_its_later_fields(script):
    row_key, base, *_ = CASES["bucket"]
    body = pack((32, LEVEL, base, {"digest": [b"\xab"]}))

    assert shown(script, row_key, body) == [32, LEVEL, unpack(base), {"digest": ["ab"]}]


def test_extended_row_shows_no_secret(script):
    base = records.encode_access_key(replace(KEY, secret_key="hidden"))
    body = pack((41, LEVEL, base, {"token": [b"hidden"]}))

    row = shown(script, keys.ACCESS_KEY + b"KEY", body)

    assert row[2:] == [[41, 1, "left out", False, True, 6], {"token": ["left out"]}]
