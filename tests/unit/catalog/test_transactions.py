"""The rule for transactions, and the reference counts that let versions share parts."""

from copy import replace

import pytest

from sos.base.limits import PARTS_RELEASED_MAX
from sos.catalog.integrity.audit import audit
from sos.catalog.rules.view import DeleteRow, PutRow
from sos.catalog.schema.buckets.object_lock import DefaultRetention, pack_retention
from sos.catalog.schema.commands import (
    AdoptMasterKey,
    DeleteObject,
    Idempotent,
    PutBucketSetting,
    RewrapKeys,
    SetDefaultEncryption,
    SetVersioning,
)
from sos.catalog.schema.model import (
    BucketSetting,
    CopySourceCondition,
    Encryption,
    EncryptionMode,
    LockMode,
    ObjectLock,
    Versioning,
)
from sos.catalog.schema.results import Rejection, Transacted, TransactionRefused
from sos.catalog.schema.tables import MANIFEST_REFERENCES, MASTER_KEYS, ManifestReferences
from sos.catalog.schema.transaction import (
    CopyKey,
    DeleteKey,
    KeyCondition,
    SeenVersion,
    seen_version,
)
from sos.catalog.store.environment import begin
from sos.catalog.store.writing.writer import RowWriter
from tests.support.samples.catalog import (
    MD5,
    ROOT,
    blob_body,
    blob_id,
    delete,
    inline_body,
    move_key,
    put,
    put_key,
    transact,
)
from tests.support.samples.uploads import NOW, open_catalog

SSE_C = Encryption(EncryptionMode.SSE_C, "", b"w" * 48, b"s" * 16)
SSE_S3 = Encryption(EncryptionMode.SSE_S3, "old", b"w" * 48, b"t" * 16)
ABSENT = CopySourceCondition(if_none_match=("*",))
PRESENT = CopySourceCondition(if_match=("*",))


@pytest.fixture
def catalog(tmp_path):
    with open_catalog(tmp_path) as opened:
        yield opened


def current(catalog, key):
    with catalog.store.view() as view:
        return view.object(view.bucket("bucket").bucket_id, key)


def keys_of(catalog):
    with catalog.store.view() as view:
        page = view.list_keys(view.bucket("bucket").bucket_id, limit=2000)
    return [one.key for one in page.objects]


def enable_versioning(catalog):
    catalog.do(SetVersioning(access_key=ROOT, bucket="bucket", versioning=Versioning.ENABLED))


def upload(catalog, key="k", parts=1):
    created = catalog.create(key)
    for number in range(1, parts + 1):
        catalog.part(created, number, catalog.body(5 << 20), key)
    catalog.complete(created, *range(1, parts + 1), key=key)
    return created


def refused(reason, operation=None):
    return TransactionRefused(reason=reason, operation=operation)


def test_operations_take_effect_together(catalog):
    """P24: a move and a copy keep everything that describes the bytes."""
    catalog.do(replace(put("staged", blob_body(1)), tags=(("t", "1"),), acl="public-read"))
    catalog.do(put("old", blob_body(2)))
    staged = current(catalog, "staged")
    command = transact(
        put_key("head", inline_body(3), md5=bytes(16)),
        CopyKey(key="latest", source="staged"),
        move_key("staged", "data"),
        DeleteKey(key="old"),
        DeleteKey(key="absent"),
    )

    result = catalog.do(command)

    assert result.copied_etags == (MD5.hex(), MD5.hex())
    assert keys_of(catalog) == ["data", "head", "latest"], "P24"
    moved = replace(
        staged, modified_ms=command.modified_ms, commit_index=result.commit_index, acl=""
    )
    assert current(catalog, "data") == current(catalog, "latest") == moved
    assert catalog.blobs() == 1


def test_every_failed_condition_is_named_and_nothing_changes(catalog):
    """P24: conditions may name keys that the transaction does not write."""
    catalog.put("a", 5)
    conditions = (
        KeyCondition("a", CopySourceCondition(if_match=(MD5.hex(),))),
        KeyCondition("a", ABSENT),
        KeyCondition("b", ABSENT),
        KeyCondition("b", PRESENT),
        KeyCondition("a", CopySourceCondition(if_unmodified_since_s=1)),
        KeyCondition("b", CopySourceCondition(if_unmodified_since_s=1)),
        KeyCondition("b", CopySourceCondition(if_modified_since_s=1)),
    )

    result = catalog.do(transact(put_key("c"), conditions=conditions))

    failed = TransactionRefused(reason=Rejection.CONDITIONS_FAILED, conditions=(1, 3, 4, 6))
    assert (result, keys_of(catalog)) == (failed, ["a"]), "P24"


@pytest.mark.parametrize(
    ("operation", "expected"),
    [
        (DeleteKey(key="new"), refused(Rejection.KEY_WRITTEN_TWICE, 1)),
        (move_key("new", "b"), refused(Rejection.KEY_WRITTEN_TWICE, 1)),
        (move_key("a", "a"), refused(Rejection.KEY_WRITTEN_TWICE, 1)),
        (CopyKey(key="b", source="new"), refused(Rejection.NO_SUCH_SOURCE_KEY, 1)),
        (CopyKey(key="a", source="a"), refused(Rejection.SELF_COPY_WITHOUT_CHANGE, 1)),
        (move_key("secret", "b"), refused(Rejection.SOURCE_HAS_CUSTOMER_KEY, 1)),
        (
            move_key("a", "b", source_condition=ABSENT),
            refused(Rejection.SOURCE_PRECONDITION_FAILED, 1),
        ),
        (move_key("b", "c", source_condition=PRESENT), refused(Rejection.NO_SUCH_SOURCE_KEY, 1)),
        (move_key("a", "b", seen=SeenVersion(1)), Rejection.SOURCE_CHANGED),
        (move_key("gone", "b", seen=SeenVersion(1)), Rejection.SOURCE_CHANGED),
        (put_key("b", inline_body(9)), Rejection.BLOB_ALREADY_NAMED),
        (put_key("b", blob_body(1)), Rejection.BLOB_ALREADY_NAMED),
        (put_key("b", encryption=SSE_S3), Rejection.MASTER_KEY_NOT_IN_USE),
    ],
)
def test_refused_operation_undoes_the_earlier_ones(catalog, operation, expected):
    catalog.put("a", 5)
    catalog.do(replace(put("secret"), encryption=SSE_C))

    assert catalog.do(transact(put_key("new", inline_body(9)), operation)) == expected
    assert keys_of(catalog) == ["a", "secret"]


def test_condition_is_fenced_by_the_version_that_authorized_it(catalog):
    catalog.put("a", 5)
    seen = KeyCondition("a", PRESENT, seen_version(current(catalog, "a")))
    assert isinstance(catalog.do(transact(put_key("a"), conditions=(seen,))), Transacted)
    assert catalog.do(transact(put_key("a"), conditions=(seen,))) is Rejection.SOURCE_CHANGED


def test_largest_transaction_is_applied_and_a_larger_one_is_refused(catalog):
    puts = [put_key(f"{number:04}", inline_body(number)) for number in range(1001)]

    assert catalog.do(transact(*puts)) is Rejection.UNKNOWN_COMMAND
    assert isinstance(catalog.do(transact(*puts[:1000])), Transacted)
    assert len(keys_of(catalog)) == 1000


def test_retry_gets_the_first_result_and_another_request_is_refused(catalog):
    """P4: the retry of a move does not report that its source is missing."""
    catalog.put("a", 5)
    write = transact(move_key("a", "b"), request_digest=b"first")
    once = Idempotent(fingerprint=b"f" * 32, now_ms=NOW, write=write)
    first = catalog.do(once)
    other = transact(DeleteKey(key="b"), request_digest=b"other")

    assert isinstance(first, Transacted)
    assert catalog.do(once) == first, "P4"
    assert catalog.do(replace(once, write=other)) is Rejection.TOKEN_REUSED
    assert keys_of(catalog) == ["b"]


def test_move_keeps_a_locked_source_and_gets_the_default_retention(catalog):
    enable_versioning(catalog)
    default = pack_retention(DefaultRetention(LockMode.GOVERNANCE, 1, 0))
    catalog.do(
        PutBucketSetting(
            access_key=ROOT, bucket="bucket", setting=BucketSetting.OBJECT_LOCK, document=default
        )
    )
    lock = ObjectLock(LockMode.COMPLIANCE, 2 * NOW, True)
    source = catalog.do(replace(put("a", blob_body(1)), lock=lock))
    command = transact(move_key("a", "b"))

    result = catalog.do(command)

    marker, moved = current(catalog, "a"), current(catalog, "b")
    assert (marker.is_marker, marker.version, moved.version) == (True, *[result.version] * 2)
    assert moved.lock == ObjectLock(LockMode.GOVERNANCE, command.modified_ms + 86_400_000)
    erase = DeleteObject(
        access_key=ROOT, bucket="bucket", key="a", version=source.version, modified_ms=NOW
    )
    assert catalog.do(erase) is Rejection.OBJECT_LOCKED


def test_quota_applies_to_the_net_change(catalog):
    """P23: a full bucket accepts a move, and a copy whose space a delete frees."""
    catalog.put("a", 5)
    catalog.put("b", 5)
    catalog.limit(size_bytes=10, object_count=2)
    copy = CopyKey(key="c", source="a")

    assert catalog.do(transact(copy)) == refused(Rejection.QUOTA_EXCEEDED), "P23"
    assert isinstance(catalog.do(transact(copy, DeleteKey(key="b"))), Transacted)
    assert isinstance(catalog.do(transact(move_key("a", "d"))), Transacted)
    enable_versioning(catalog)
    assert catalog.do(transact(move_key("c", "e"))) == refused(Rejection.QUOTA_EXCEEDED)
    assert isinstance(catalog.do(transact(DeleteKey(key="c"))), Transacted)


def test_copies_cannot_overflow_the_byte_counters(catalog):
    """Copies take no space, so no disk limits their total size."""
    catalog.put("a", 1 << 46)
    results = [
        catalog.do(transact(*(CopyKey(key=f"{at}/{n}", source="a") for n in range(1000))))
        for at in range(5)
    ]

    assert isinstance(results[0], Transacted)
    assert results[-1] == refused(Rejection.TOTAL_SIZE_EXCEEDED)
    assert isinstance(catalog.do(transact(move_key("a", "b"))), Transacted)


def test_default_encryption_admits_no_new_object_in_clear(catalog):
    catalog.put("clear", 5)
    catalog.do(AdoptMasterKey(key_id="old", replaces=""))
    catalog.do(SetDefaultEncryption(is_enabled=True))

    assert catalog.do(transact(put_key("a"))) is Rejection.ENCRYPTION_REQUIRED
    assert catalog.do(transact(move_key("clear", "a"))) == refused(Rejection.SOURCE_IN_CLEAR, 0)
    catalog.do(transact(put_key("a", inline_body(7, bytes(21)), encryption=SSE_S3)))
    catalog.do(transact(move_key("a", "b")))
    assert (current(catalog, "b").encryption, current(catalog, "b").size_bytes) == (SSE_S3, 5)


def test_move_behind_a_rewrapping_pass_keeps_the_old_master_key(catalog):
    catalog.do(AdoptMasterKey(key_id="old", replaces=""))
    catalog.do(replace(put("z"), encryption=SSE_S3))
    catalog.do(AdoptMasterKey(key_id="new", replaces="old"))

    catalog.do(transact(move_key("z", "a")))
    catalog.do(RewrapKeys(step=1, rows=(), rows_scanned=1, position=None))

    with catalog.store.view() as view:
        state = view.get(MASTER_KEYS, None)
    assert (state.step, state.position, state.previous) == (2, b"", ("old",))


def test_shared_parts_stay_until_their_last_version_is_deleted(catalog):
    """P13, P14: copies, moves and ordinary deletes keep one count."""
    upload(catalog, "a", parts=2)
    catalog.do(transact(CopyKey(key="b", source="a"), CopyKey(key="c", source="a")))
    catalog.do(transact(move_key("a", "d")))

    for key in "bcd":
        assert catalog.blobs() == 2, "P13"
        catalog.check()
        catalog.do(delete(key))
    assert catalog.blobs() == 0, "P14"


def test_two_copies_swap_multipart_objects(catalog):
    first, second = upload(catalog, "a"), upload(catalog, "b")

    catalog.do(transact(CopyKey(key="a", source="b"), CopyKey(key="b", source="a")))

    assert (current(catalog, "a").manifest, current(catalog, "b").manifest) == (second, first)
    assert catalog.blobs() == 2


def test_audit_passes_while_shared_parts_are_released_over_several_entries(catalog):
    upload(catalog, "a", parts=PARTS_RELEASED_MAX + 1)
    catalog.do(transact(CopyKey(key="b", source="a")))

    catalog.do(transact(DeleteKey(key="a"), DeleteKey(key="b")))

    assert catalog.blobs() == 1
    catalog.check()


def test_lost_part_leads_to_every_version_that_shares_it(catalog):
    upload(catalog, "a")
    catalog.do(transact(CopyKey(key="b", source="a"), move_key("a", "c")))

    with catalog.store.view() as view:
        uploads, _ = view.uploads_with({blob_id(1)}, b"", 10)
        found, _ = view.objects_of(view.bucket("bucket").bucket_id, uploads, ("", 0), 10)
    assert [key for key, _ in found] == ["b", "c"]


@pytest.mark.parametrize("count", [1, 3])
def test_audit_finds_a_wrong_count_of_a_manifest(catalog, count):
    shared = upload(catalog, "a")
    catalog.do(transact(CopyKey(key="b", source="a")))
    write = PutRow(MANIFEST_REFERENCES, shared, ManifestReferences(count))
    if count == 1:
        write = DeleteRow(MANIFEST_REFERENCES, shared)
    with catalog.store.view() as view:
        state = replace(view.state())
    problems = []

    with begin(catalog.store._environment, write=True) as transaction:
        rows = RowWriter(transaction, state)
        rows.handlers()[type(write)](write)
        rows.finish()
        audit(transaction, lambda _, what: problems.append(what), lambda _: None)
        transaction.abort()

    assert [what.partition(":")[0] for what in problems] == ["references to manifests"]
