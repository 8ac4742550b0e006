"""The catalog's records, commands and rules for encrypted objects."""

import json
from copy import replace
from pathlib import Path

import pytest

from sos.base.packing import PackingError, pack
from sos.catalog.schema import records, upload_records
from sos.catalog.schema.codec import (
    command_level,
    decode_command,
    decode_result,
    encode_command,
    encode_result,
)
from sos.catalog.schema.commands import NewBytes
from sos.catalog.schema.model import (
    EncryptionMode,
    Origin,
    PartRecord,
    Stored,
    StoredHeaders,
    UploadRecord,
)
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.security.encryption import body_size, stored_size
from tests.support.samples.catalog import MD5, copy, object_record, put
from tests.support.samples.encryption import (
    COMMANDS,
    CREATE,
    PART,
    PUT,
    SSE_C,
    SSE_S3,
    UPLOAD,
)
from tests.support.samples.uploads import CRC, open_catalog

ROW_KEY = UPLOAD[:-2] + b"\x00\x01"
OBJECT = (records.encode_object, records.decode_object)
RECORDS = {
    "object record": (replace(object_record(), encryption=SSE_S3), *OBJECT),
    "imported record": (
        replace(object_record(), encryption=SSE_C, origin=Origin(b"o" * 16)),
        *OBJECT,
    ),
    "upload record": (
        UploadRecord(
            upload=ROW_KEY,
            bucket_id=1,
            key="k",
            initiated_ms=2,
            headers=StoredHeaders(),
            algorithm=None,
            composite=False,
            key_order=0,
            encryption=SSE_C,
        ),
        upload_records.encode_upload,
        upload_records.decode_upload,
    ),
    "part record": (
        PartRecord(
            number=1,
            blob=b"b" * 16,
            inline=True,
            size_bytes=5,
            md5=MD5,
            modified_ms=2,
            sent=None,
            whole=CRC,
            salt=b"p" * 16,
        ),
        upload_records.encode_part,
        upload_records.decode_part,
    ),
}
RESULT = Stored(
    etag="e", modified_ms=1, checksum=CRC, commit_index=2, encryption_mode=EncryptionMode.SSE_C
)
GOLDEN = json.loads((Path(__file__).parents[1] / "golden" / "encryption.json").read_text())


@pytest.fixture
def catalog(tmp_path):
    with open_catalog(tmp_path) as opened:
        yield opened


def record_of(catalog, key):
    with catalog.store.view() as view:
        return view.object(view.bucket("bucket").bucket_id, key)


def put_encrypted(catalog, key, size):
    return catalog.do(replace(put(key, catalog.body(stored_size(size))), encryption=SSE_C))


@pytest.mark.parametrize("name", COMMANDS)
def test_commands_are_pinned_and_need_level_8(name):
    data = bytes.fromhex(GOLDEN[name])

    assert encode_command(COMMANDS[name]) == data
    assert decode_command(data) == COMMANDS[name]
    assert command_level(data) == 8


@pytest.mark.parametrize("name", RECORDS)
def test_records_are_pinned(name):
    record, encode, decode = RECORDS[name]

    assert encode(record).hex() == GOLDEN[name]
    assert decode(ROW_KEY, records.seal(ROW_KEY, encode(record))) == record


def test_result_is_pinned():
    assert encode_result(RESULT).hex() == GOLDEN["result"]
    assert decode_result(encode_result(RESULT)) == RESULT


@pytest.mark.parametrize(
    "encryption",
    [None, [], [3, "", b"w", bytes(16)], [2, "", "w", bytes(16)], [2, "", b"w", b"short"]],
)
def test_malformed_encryption_is_refused(encryption):
    with pytest.raises(PackingError):
        decode_command(pack([67, 1, encode_command(put("k")), encryption]))


@pytest.mark.parametrize("size", [0, 1, 65536, 65537, 1 << 20])
def test_listings_and_quotas_count_the_plaintext(catalog, size):
    catalog.limit(size_bytes=size)

    assert put_encrypted(catalog, "k", size + 1) is Rejection.QUOTA_EXCEEDED
    assert put_encrypted(catalog, "k", size).encryption_mode is EncryptionMode.SSE_C

    assert catalog.usage().size_bytes == size
    assert body_size(record_of(catalog, "k")) == stored_size(size)
    with catalog.store.view() as view:
        page = view.list_keys(
            view.bucket("bucket").bucket_id, prefix="", delimiter="", after="", limit=9
        )
        assert [entry.size_bytes for entry in page.objects] == [size]
        assert view.counters().blob_bytes == stored_size(size)


def test_copy_shares_a_body_only_with_its_data_key(catalog):
    """P7: with any other key, the copy would return ciphertext or fail."""
    put_encrypted(catalog, "secret", 100)
    catalog.put("plain", 100)
    other = replace(SSE_C, salt=b"o" * 16)

    for source, encryption in ("secret", None), ("secret", other), ("plain", SSE_C):
        command = replace(copy(source, "copy"), encryption=encryption)
        assert catalog.do(command) is Rejection.SOURCE_IN_PARTS
    catalog.do(replace(copy("secret", "copy"), encryption=SSE_C))

    assert record_of(catalog, "copy").blob == record_of(catalog, "secret").blob


def test_copy_with_a_new_body_drops_the_encryption_of_its_source(catalog):
    put_encrypted(catalog, "k", 100)

    catalog.do(replace(copy("k", "k"), checksum=CRC, new=NewBytes(body=catalog.body(100), md5=MD5)))

    assert record_of(catalog, "k").encryption is None
    assert catalog.blobs() == 1


def test_upload_takes_only_parts_that_are_encrypted_like_itself(catalog):
    encrypted, plain = catalog.do(CREATE).upload, catalog.create()

    assert catalog.do(replace(PART, upload=encrypted, salt=b"")) is Rejection.NO_SUCH_UPLOAD
    assert catalog.do(replace(PART, upload=plain)) is Rejection.NO_SUCH_UPLOAD
    catalog.do(replace(PART, upload=encrypted))
    completed = catalog.complete(encrypted, 1)

    assert completed.encryption_mode is EncryptionMode.SSE_C
    assert catalog.complete(encrypted, 1) == completed
    assert (record_of(catalog, "k").encryption, record_of(catalog, "k").size_bytes) == (SSE_C, 5)


@pytest.mark.parametrize("command", [PUT, COMMANDS["copy"], replace(CREATE, encryption=SSE_S3)])
def test_data_key_under_an_unknown_master_key_is_rejected(catalog, command):
    catalog.put("a", 1)

    assert catalog.do(command) is Rejection.MASTER_KEY_NOT_IN_USE


def test_retry_under_the_current_master_key_does_not_get_the_saved_rejection(catalog):
    once = COMMANDS["idempotent put"]

    assert catalog.do(once) is Rejection.MASTER_KEY_NOT_IN_USE
    assert isinstance(catalog.do(replace(once, write=replace(PUT, encryption=SSE_C))), Stored)
