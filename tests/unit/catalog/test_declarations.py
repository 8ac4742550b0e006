"""One declaration gives a command its codec, and a table its reads, writes and audit."""

from contextlib import closing

import pytest
from msgspec import Struct

from sos.base.packing import PackingError, pack, unpack
from sos.catalog.integrity.audit import audit
from sos.catalog.rules.view import DeleteRow, PutRow
from sos.catalog.schema import keys, lives, tables
from sos.catalog.schema.commands import SetVersioning
from sos.catalog.schema.fields import BucketName
from sos.catalog.schema.released.versions import Registry, Version
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import begin
from sos.catalog.store.writing.writer import RowWriter
from tests.support.samples.catalog import formation


class Quota(Struct, frozen=True, kw_only=True):
    bucket: BucketName
    size_max_bytes: int | None
    object_count_max: int = 0


@pytest.fixture
def registry():
    registry = Registry("command")
    layout = "bucket size_max_bytes v2: object_count_max"
    registry.declare(43, Version(1, 8), Version(2, 9), fenced=False, layout=layout)(Quota)
    return registry


@pytest.mark.parametrize(("count", "array"), [(0, [43, 1, "b", None]), (5, [43, 2, "b", None, 5])])
def test_encoder_writes_the_oldest_version_that_holds_the_value(registry, count, array):
    quota = Quota(bucket="b", size_max_bytes=None, object_count_max=count)

    assert unpack(registry.encode(quota)) == array
    assert registry.decode(pack(array)) == quota


@pytest.mark.parametrize("fields", [["b"], ["", 1], ["b", -1], ["b", True], ["b", 1, 2, 3]])
def test_annotations_validate_the_fields(registry, fields):
    with pytest.raises(PackingError):
        registry.decode(pack([43, 2, *fields]))


def test_declaration_errors_are_found_at_import(registry):
    with pytest.raises(AssertionError, match="feature level"):
        registry.declare(44, fenced=False)
    with pytest.raises(AssertionError, match="already in use"):
        registry.declare(43, Version(1, 8), fenced=False)(Quota)
    with pytest.raises(AssertionError, match="object_count_max"):
        registry.declare(44, Version(1, 8), fenced=False, layout="bucket size_max_bytes")(Quota)
    with pytest.raises(AssertionError, match="access_epoch"):
        registry.declare(44, Version(1, 8), fenced=True)(Quota)
    with pytest.raises(AssertionError, match="access_epoch"):
        registry.declare(44, Version(1, 8), fenced=False)(SetVersioning)


@pytest.fixture
def quotas():
    table = tables.declare_table(
        0x7F, "quotas", Quota, lives.BOOKKEEPING, secret=None, tag=127, key=str.encode
    )
    yield table
    del keys.TABLES[0x7F], tables.TABLES_BY_PREFIX[table.prefix]


def test_declared_table_is_written_read_and_audited(tmp_path, quotas):
    quota = Quota(bucket="b", size_max_bytes=7)
    with closing(CatalogStore.create(tmp_path / "catalog", formation())) as store:
        with store.view() as view:
            state = view.state()
        with begin(store._environment, write=True) as transaction:
            rows = RowWriter(transaction, state)
            writes = PutRow(quotas, "a", quota), PutRow(quotas, "b", quota), DeleteRow(quotas, "a")
            for write in writes:
                rows.handlers()[type(write)](write)
            rows.finish()
            assert (rows.get(quotas, "a"), rows.get(quotas, "b")) == (None, quota)
            problems = []
            assert audit(transaction, lambda *found: problems.append(found), lambda _: None)

            rows.add(quotas.row_key("c"), pack([127, 1, "b", "not a number", 0]))
            rows.finish()
            assert not audit(transaction, lambda *found: problems.append(found), lambda _: None)
            assert "table quotas" in problems[0][1]
