"""Database values match the golden bytes, and their checksums cover key and value."""

import json
import subprocess
import sys
from copy import replace
from pathlib import Path

import pytest

from sos.base.errors import Corruption, NewerFormat
from sos.base.packing import PackingError, pack, unpack_each
from sos.catalog.schema import keys, records
from sos.catalog.schema.security.signers import operator_id
from sos.catalog.schema.tables import (
    TABLES_BY_PREFIX,
)
from sos.catalog.store.catalog_store import CatalogStore
from tests.support.samples.catalog import (
    COMMANDS,
    ROOT,
    Log,
    create_bucket,
    formation,
    object_record,
    put,
    run,
)
from tests.support.samples.codec_cases import (
    CASES,
)
from tests.support.samples.identities import ELEVENTH_COMMANDS

GOLDEN: dict[str, str] = json.loads(
    (Path(__file__).parents[1] / "golden" / "catalog_records.json").read_text()
)


@pytest.mark.parametrize("name", sorted(CASES))
def test_rows_are_pinned(name: str) -> None:
    """The keys and values of every table must stay readable across releases."""
    row_key, body, decode, expected = CASES[name]
    row = bytes.fromhex(GOLDEN[f"{name}.key"]), bytes.fromhex(GOLDEN[f"{name}.value"])

    assert (row_key, records.seal(row_key, body)) == row
    assert decode(*row) == expected


def test_every_declared_table_has_a_pinned_row() -> None:
    pinned = {row_key[0] for row_key, *_ in CASES.values()}

    assert not [keys.table_name(prefix) for prefix in TABLES_BY_PREFIX if prefix[0] not in pinned]


@pytest.mark.parametrize("name", sorted(CASES))
def test_every_bit_of_a_row_is_checked(name: str) -> None:
    """P7: a corrupt record, or one under the wrong key, is never returned."""
    row_key, body, decode, _ = CASES[name]
    value = records.seal(row_key, body)

    for bit in range(len(value) * 8):
        changed = bytearray(value)
        changed[bit // 8] ^= 1 << bit % 8
        with pytest.raises(Corruption):
            decode(row_key, bytes(changed))
    with pytest.raises(Corruption):
        decode(row_key + b"\x00", value)
    for length in range(len(value)):
        with pytest.raises(Corruption):
            decode(row_key, value[:length])


@pytest.mark.parametrize(
    "body", [b"", b"\xc1", pack(5), pack([32, 0, "bucket", 1, 2, 3, 4]), pack([32, 1, "bucket"])]
)
def test_a_row_of_another_version_is_refused(body: bytes) -> None:
    """An unknown record with a valid checksum comes from a bug and is rejected."""
    row_key = keys.bucket_key("bucket")

    with pytest.raises(Corruption):
        records.decode_bucket(row_key, records.seal(row_key, body))


def test_a_row_of_a_newer_release_is_no_damage() -> None:
    """A downgrade that comes too late is reported as such, and nothing is quarantined."""
    row_key, deep_key = keys.bucket_key("bucket"), keys.object_key(4 << 16, b"key")

    with pytest.raises(NewerFormat, match=r"version 5.*use that version"):
        records.decode_bucket(
            row_key, records.seal(row_key, pack([32, 5, "bucket", 1, 2, 3, 4, 5]))
        )
    body = records.seal(deep_key, pack((33, 6, *range(10))))
    with pytest.raises(NewerFormat, match=r"version 6.*use that version"):
        records.decode_listed([(b"key", deep_key, body)])


def test_a_page_checks_every_bit_of_its_rows() -> None:
    """P7: a listing never returns a corrupt row, and the error names the row."""
    rows = []
    for key in (b"a", b"b", b"c"):
        row_key = keys.object_key(4 << 16, key)
        rows.append((key, row_key, records.seal(row_key, records.encode_object(object_record()))))
    assert [entry.key for entry in records.decode_listed(rows)] == ["a", "b", "c"]

    key, row_key, value = rows[1]
    broken = [value[:cut] for cut in range(len(value))]
    for bit in range(8 * len(value)):
        flipped = bytearray(value)
        flipped[bit // 8] ^= 1 << bit % 8
        broken.append(bytes(flipped))
    broken.append(rows[2][2])
    for bad in broken:
        with pytest.raises(Corruption, match=row_key[keys.PREFIX_BYTES :].hex()):
            records.decode_listed([rows[0], (key, row_key, bad), rows[2]])


@pytest.mark.parametrize(
    "body",
    [
        *(pack((33, 0, *range(10))), pack((33, 1, *range(9))), pack((33, 1, *range(11)))),
        *(pack((32, 1, *range(10))), pack(33), pack({}), b"", b"\xc1"),
        records.encode_object(object_record()) * 2,
    ],
)
def test_a_page_refuses_rows_of_another_version(body: bytes) -> None:
    """A valid checksum is not enough: the row must have a known layout."""
    row_key = keys.object_key(4 << 16, b"key")

    with pytest.raises(Corruption, match="catalog table objects"):
        records.decode_listed([(b"key", row_key, records.seal(row_key, body))])


def test_values_unpacked_in_one_pass_are_each_complete() -> None:
    """An incomplete or overlong value is rejected at any position. An empty list is valid."""
    assert unpack_each([]) == []
    assert unpack_each([pack(1), pack(["a", b"b"])]) == [1, ["a", b"b"]]
    whole = pack(["a", "b"])
    for bad in (b"", whole[:-1], whole + b"\x01", b"\xc1", b"\xd4\x01\x00"):
        for values in ([bad], [bad, whole], [whole, bad]):
            with pytest.raises(PackingError):
                unpack_each(values)


def test_the_dump_shows_every_row_and_no_secret(tmp_path: Path) -> None:
    """P21: the dump makes a catalog readable and omits secrets."""
    log = Log()
    store = CatalogStore.create(tmp_path / "catalog", formation())
    run(store, log, *COMMANDS.values())
    run(store, log, create_bucket(), put("k" * 900, None), put("a\x9b2J", None))
    run(
        store,
        log,
        replace(ELEVENTH_COMMANDS["change_identities"], access_key=operator_id(""), seen=()),
    )
    script = Path(__file__).parents[3] / "scripts" / "dump_catalog.py"
    store.copy_snapshot(tmp_path / "copy")

    dumps = [
        subprocess.run(
            [sys.executable, str(script), str(path)], capture_output=True, text=True, check=False
        )
        for path in (tmp_path, tmp_path / "catalog", tmp_path / "copy")
    ]

    assert [dump.returncode for dump in dumps] == [0, 0, 0], dumps[0].stderr
    assert dumps[0].stdout == dumps[1].stdout == dumps[2].stdout
    tables = {json.loads(line)["table"] for line in dumps[0].stdout.splitlines()}
    assert {"meta", "buckets", "objects", "objects_deep", "requests", "access_keys"} <= tables
    assert {"identities", "oidc_providers", "token_seals"} <= tables
    for secret in ("root-secret", "hidden", b"hidden".hex()):
        assert secret not in dumps[0].stdout
    assert "\x9b" not in dumps[0].stdout, "a terminal obeys it"
    assert ROOT in dumps[0].stdout
