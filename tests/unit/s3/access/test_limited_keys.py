"""Tests every operation against every kind of limited access key."""

from copy import replace

import pytest

from sos.catalog.schema.model import AccessKeyId, AccessKeyRecord
from sos.s3.access.limited_keys import KeyLimitExceeded, allows_key, check_limits, is_limited
from sos.s3.access.reports.prediction import OPERATIONS, Target, exceeded_limit
from sos.s3.errors import AccessDenied
from sos.s3.routing import operations as ops
from sos.s3.routing.registry import DECLARATIONS
from tests.support.s3.requests import find_operation
from tests.support.samples.limited_keys import REQUESTS, UPLOAD

KEY = AccessKeyRecord(
    access_key=AccessKeyId("K"), secret_key="s", root=False, enabled=True, created_ms=1
)
# The handlers of these operations check each of their keys.
KEY_BY_KEY = (ops.DeleteObjects, ops.Transaction, ops.RenameObject)
LISTS = (ops.ListBuckets, ops.ListMirrorBuckets)  # Their handlers check each bucket.
HARMLESS = (*LISTS, ops.HeadBucket, ops.GetBucketLocation, ops.GetBucketVersioning)


def allows(key, operation):
    try:
        check_limits(key, operation)
    except AccessDenied:
        return False
    return True


def test_no_operation_is_left_out() -> None:
    """The table above checks each declaration's key limits, so it must be complete."""
    assert {each.operation for each in DECLARATIONS if each.parse} == set(REQUESTS)


@pytest.mark.parametrize("kind", REQUESTS, ids=lambda kind: kind.__name__)
def test_each_operation_for_each_kind_of_key(kind: type) -> None:
    """The key is unlimited, read-only, write-level, or limited to buckets or prefixes."""
    method, target, headers, reads, of_object = REQUESTS[kind]
    operation = find_operation(method, target, headers)
    assert type(operation) is kind
    here, there = replace(KEY, buckets=("a", "buk")), replace(KEY, buckets=("a",))
    below, beside = replace(KEY, prefixes=("x/", "in/")), replace(KEY, prefixes=("out/",))

    assert allows(KEY, operation)
    assert allows(replace(KEY, read_only=True), operation) is reads
    changes_objects = of_object and kind is not ops.PutObjectLock  # the request sets a legal hold
    assert allows(replace(KEY, objects_only=True), operation) is (
        reads or changes_objects or kind is ops.CreateBucket
    )
    assert allows(here, operation)
    assert allows(there, operation) is (kind in LISTS)
    assert allows(below, operation) is (of_object or kind in HARMLESS)
    assert allows(beside, operation) is (kind in HARMLESS or kind in KEY_BY_KEY)
    assert allows(replace(here, read_only=True, prefixes=("in/",)), operation) is (
        reads and (of_object or kind in HARMLESS)
    )


@pytest.mark.parametrize("source", ["other/in/s", "buk/out/s"])
def test_a_copy_reads_its_source(source: str) -> None:
    """The limits apply to the source as well as to the destination."""
    key = replace(KEY, buckets=("buk",), prefixes=("in/",))
    headers = {"x-amz-copy-source": source}
    copies = (
        ("PUT", "/buk/in/k"),
        ("PUT", f"/buk/in/k?partNumber=1&uploadId={UPLOAD}"),
    )
    for method, target in copies:
        assert not allows(key, find_operation(method, target, headers))


def test_lists_show_no_more_than_the_prefix() -> None:
    """The listing's own prefix must be under a prefix of the access key."""
    key = replace(KEY, prefixes=("in/",))
    for query in ("", "&prefix=i", "&prefix=out/"):
        assert not allows(key, find_operation("GET", f"/buk?list-type=2{query}"))


def test_single_keys() -> None:
    """``allows_key`` checks one key of a DeleteObjects."""
    key = replace(KEY, prefixes=("in/", "x"))
    assert [allows_key(key, name) for name in ("in/a", "in", "xyz", "a")] == [
        True,
        False,
        True,
        False,
    ]
    assert allows_key(KEY, "anything")
    assert [is_limited(one) for one in (KEY, key, replace(KEY, read_only=True))] == [
        False,
        True,
        True,
    ]


def test_request_and_prediction_name_the_same_limit() -> None:
    key = replace(KEY, read_only=True)
    with pytest.raises(KeyLimitExceeded) as raised:
        check_limits(key, find_operation("PUT", "/buk/k", {"content-length": "0"}))
    error = raised.value
    assert (error.status, error.code) == (403, "AccessDenied")
    assert error.message == "Access Denied: this access key is read-only."
    predicted = exceeded_limit(key, OPERATIONS["PutObject"].declaration, Target("buk", "k"))
    assert predicted == "This access key is read-only."
