"""Rotation, restore and bucket deletion treat every table as its declaration says."""

import asyncio
import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import get_args, get_type_hints

import pytest

import sos
from sos.base.crypto.key_wrapping import WrappedKey
from sos.base.features import LEVEL
from sos.catalog.rules import view as writes
from sos.catalog.schema import commands, keys, records, upload_records
from sos.catalog.schema.all_tables import ALL_TABLES
from sos.catalog.schema.buckets.bucket_aspects import Deletion, Owner
from sos.catalog.schema.model import Encryption
from sos.catalog.schema.tables import TABLES_BY_PREFIX
from sos.catalog.store.writing.wrapped_keys import SECRET_OF_WRITE
from sos.shared.since import is_record_type
from sos.tools.movers.restore.catalog import copy_rows
from tests.support.catalog.full_bucket import FullBucket
from tests.support.catalog.master_keys import BOTH, NEW, OLD, ONLY_NEW
from tests.support.samples.codec_cases import CASES
from tests.support.samples.uploads import open_catalog


@pytest.fixture
def full(tmp_path):
    with open_catalog(tmp_path) as catalog:
        catalog.do(commands.RaiseLevel(level=LEVEL))
        yield FullBucket(catalog)


def declared(condition):
    return {table.name for table in ALL_TABLES if condition(table)}


def test_rotation_leaves_nothing_under_the_old_key_in_any_table(full):
    def secrets(wrapper):
        found = {}
        for key, stored in full.rows():
            table = TABLES_BY_PREFIX.get(key[: keys.PREFIX_BYTES])
            if table and table.secret and not keys.is_pointer(key):
                wrapped = table.secret.read(table.decode(key, stored))
                found[key] = wrapped and wrapper.unwrap(wrapped)
        return found

    before = secrets(BOTH)
    assert full.tables(OLD.encode()) == declared(lambda table: table.secret) | {"master_keys"}

    full.rotate(OLD, NEW)

    assert full.tables(OLD.encode()) == {"master_keys"}
    assert secrets(ONLY_NEW) == before


def test_deleted_bucket_leaves_no_row_in_any_table(full):
    owned = declared(lambda table: table.life.owner is not Owner.CLUSTER)
    assert sorted(owned - full.tables()) == [], "FullBucket needs a row in each of these tables"
    full.empty()
    assert not declared(lambda table: table.life.deletion is Deletion.REMOVED) - full.tables()

    full.delete()

    assert not owned & full.tables()
    assert full.tables(b"bucket") == {"finished_tasks"}, "only a task's outcome outlives it"


def test_restore_copies_every_table_but_those_of_the_old_cluster():
    async def rows():
        for table in ALL_TABLES:
            yield table.prefix + b"key", b"value"

    async def unchanged(rows):
        return rows

    copied = []
    bodies = SimpleNamespace(restore_blobs=unchanged, restore_inline=unchanged)

    asyncio.run(copy_rows(rows(), SimpleNamespace(append=copied.extend), bodies))

    dropped = declared(bool) - {keys.table_name(key) for key, _ in copied}
    assert dropped == declared(lambda table: not table.life.restore.is_carried)
    assert not dropped & declared(lambda table: table.life.owner is not Owner.CLUSTER)
    assert dropped >= {
        *("members", "owed", "forgotten", "tombstones", "digests", "requests", "requests_of_entry"),
        *("invocations", "invocations_by_expiry", "dropped", "drop_progress", "placement"),
        *("holder_index", "holder_sets", "blobs_by_holders", "rebalance_pass", "age_marks"),
        *("encodable", "encodable_blobs", "backups", "node_tls", "webhooks", "webhook_names"),
        "token_seals",
    }


def wrapped_fields(annotation, path=()):
    """Return the path of each field of a type, at any depth, that can hold a wrapped key."""
    if annotation in (WrappedKey, Encryption):
        return {".".join(path)}
    if is_record_type(annotation):
        inner = [(hint, (*path, name)) for name, hint in get_type_hints(annotation).items()]
    else:
        inner = [(hint, path) for hint in get_args(annotation)]
    return set().union(*(wrapped_fields(*each) for each in inner))


def test_every_wrapped_key_of_a_record_is_declared():
    """Each ``Table`` has a pinned row. The other tables have a decoder in one of two modules."""
    for row_key, _, _, record in CASES.values():
        table = keys.TABLES[row_key[0]]
        if not keys.is_pointer(row_key):
            expected = {table.secret.path} if table.secret else set()
            assert wrapped_fields(type(record)) == expected, table.name
    rewrapped = {table.decode for table in TABLES_BY_PREFIX.values() if table.secret}
    for name, decode in (vars(records) | vars(upload_records)).items():
        if name.startswith("decode_"):
            hints = get_type_hints(decode, localns={"Record": object})  # a type parameter
            assert not wrapped_fields(hints["return"]) or decode in rewrapped, name


def test_rotation_watches_every_write_class_with_a_wrapped_key():
    reading = {writes.CountPart, writes.FinishUpload}  # These do not store their upload's record.
    classes = set(get_args(writes.Write)) - reading
    found = {one: paths for one in classes if (paths := wrapped_fields(one))}

    assert found == {one: {f"record.{secret.path}"} for one, secret in SECRET_OF_WRITE.items()}


def test_derived_lists_cover_every_table_whatever_was_imported_before():
    package = Path(sos.__file__).parent
    declaration = re.compile(r'(?:declare_table|table_prefix)\(\s*\w+,\s*"(\w+)"')
    names = {
        name for path in package.rglob("*.py") for name in declaration.findall(path.read_text())
    }
    program = "from sos.catalog.schema.all_tables import *; print(*(t.name for t in ALL_TABLES))"

    listed = subprocess.check_output([sys.executable, "-c", program], cwd=package.parent, text=True)

    assert set(listed.split()) == names
