"""Adopting a master key and rewrapping, in the catalog."""

from contextlib import closing
from copy import replace

import pytest

from sos.base.crypto.key_wrapping import WrappedKey
from sos.catalog.schema import keys, records
from sos.catalog.schema.codec import decode_formation, encode_formation
from sos.catalog.schema.commands import AdoptMasterKey, CreateAccessKey, SetVersioning
from sos.catalog.schema.model import AccessKeyRecord, Encryption, EncryptionMode, Versioning
from sos.catalog.schema.results import Done, Rejection, Stored
from sos.catalog.schema.security.master_keys import MasterKeyState, with_plain_secret
from sos.catalog.schema.tables import MASTER_KEYS
from tests.support.catalog.master_keys import (
    BOTH,
    NEW,
    OLD,
    UNCHANGED,
    Catalog,
    encrypted,
)
from tests.support.samples.catalog import ROOT, copy, formation, put


@pytest.fixture
def catalog(tmp_path):
    harness = Catalog(tmp_path / "catalog")
    with closing(harness.store):
        assert harness.do(AdoptMasterKey(key_id=OLD, replaces="")) == Done()
        harness.finish()
        yield harness


def test_secrets_from_before_and_just_after_the_adoption_are_sealed(catalog):
    catalog.do(CreateAccessKey(access_key="LATE", secret_key="late-secret", created_ms=1))
    catalog.finish()
    with catalog.store.view() as view:
        stored = view.access_keys(limit=9)
    assert [key.secret_key for key in stored] == ["", ""]
    assert {with_plain_secret(key, BOTH).secret_key for key in stored} == {
        "root-secret",
        "late-secret",
    }


def test_rotation_rewraps_long_keys_and_old_versions_and_nothing_else(catalog):
    catalog.do(SetVersioning(access_key=ROOT, bucket="bucket", versioning=Versioning.ENABLED))
    names = ["short", "x" * 400, "x" * 401, "y" * 1024]
    for name in names:
        catalog.put(name, encryption=encrypted(b"first"))
        catalog.put(name, encryption=encrypted(b"second"))
    catalog.put("customer", encryption=Encryption(EncryptionMode.SSE_C, "", b"k" * 40, b"s" * 16))
    before = {name: catalog.record(name) for name in ("short", "customer")}
    catalog.rotate()
    catalog.finish()

    assert (catalog.state().key_ids, catalog.state().retired) == ((NEW,), (OLD,))
    assert catalog.record("customer") == before["customer"]
    assert catalog.record("short") == replace(before["short"], encryption=encrypted(b"second", NEW))
    for name in names:
        assert catalog.data_key(name) == b"second"
        catalog.delete(name, catalog.record(name).version)
        assert catalog.data_key(name) == b"first"


def test_copy_behind_the_pass_delays_the_retirement(catalog):
    for number in range(210):
        catalog.put(f"m{number:03}", encryption=encrypted(b"data key"))
    catalog.rotate()
    catalog.do(catalog.batch())
    assert catalog.record("m209").encryption.key_id == OLD
    command = replace(copy("m209", "a"), encryption=catalog.record("m209").encryption)
    assert isinstance(catalog.do(command), Stored)
    catalog.do(catalog.batch())
    assert catalog.state().previous == (OLD,)
    catalog.finish()
    assert catalog.data_key("a") == b"data key"


def test_batch_does_not_touch_an_object_that_was_replaced_meanwhile(catalog):
    catalog.put("key", encryption=encrypted(b"first"))
    catalog.rotate()
    batch = catalog.batch()
    catalog.put("key", encryption=encrypted(b"second"))
    assert catalog.do(batch) == Done()
    assert catalog.do(batch) == UNCHANGED  # A deposed leader's batch must not end the next pass.
    catalog.finish()
    assert catalog.data_key("key") == b"second"


def test_retired_key_is_refused(catalog):
    catalog.rotate()
    catalog.finish()
    late = replace(put("key"), encryption=encrypted(b"data key"))
    assert catalog.do(late) is Rejection.MASTER_KEY_NOT_IN_USE
    sealed = BOTH.wrap(OLD, b"secret")
    key = CreateAccessKey(access_key="LATE", secret_key="", created_ms=1, sealed_secret=sealed)
    assert catalog.do(key) is Rejection.ACCESS_CHANGED
    assert catalog.do(AdoptMasterKey(key_id=OLD, replaces=NEW)) == UNCHANGED
    assert catalog.do(AdoptMasterKey(key_id="other", replaces=OLD)) == UNCHANGED


def test_record_bytes_are_pinned():
    sealed = WrappedKey("id", b"sealed")
    record = replace(formation(0), root_secret_key="", sealed_root_secret=sealed)
    assert encode_formation(record).hex() == (
        "9a0102c4106363636363636363636363636363636390a7524f4f544b455992a26964c4067365616c6564c420"
        "7474747474747474747474747474747474747474747474747474747474747474d94030303030303030303030"
        "3030303030303030303030303030303030303030303030303030303030303030303030303030303030303030"
        "30303030303030303030a975732d656173742d31cf00000199c82cc000"
    )
    assert decode_formation(encode_formation(record)) == record

    key = AccessKeyRecord(
        access_key=ROOT, secret_key="", root=True, enabled=True, created_ms=5, sealed_secret=sealed
    )
    body, row_key = records.encode_access_key(key), keys.access_key_key(ROOT)
    assert body.hex() == "9f2905a0c3c305a0a0c29090c2000092a26964c4067365616c6564"
    assert records.decode_access_key(row_key, records.seal(row_key, body)) == key

    state = MasterKeyState(current="c", previous=("p",), retired=("r",), position=b"x", step=3)
    assert MASTER_KEYS.encode(state).hex() == "9a5b01a16391a17091a172c40178c2030000"
    assert MASTER_KEYS.row_key(None) == b"K\0\0\1state"
