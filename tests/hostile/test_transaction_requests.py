"""An invalid transaction or rename gets a 4xx that says what is wrong, and changes nothing."""

import json

import pytest

from tests.support.s3.endpoint import serve
from tests.support.s3.transactions import (
    absent,
    copy,
    delete,
    element,
    matches,
    move,
    put,
    rename,
    results,
    send,
    transact,
)

BUCKET = "strict"


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with serve(tmp_path_factory.mktemp("node")) as endpoint:
        with endpoint.client() as client:
            assert client.request("PUT", f"/{BUCKET}").status == 200
            results(transact(client, BUCKET, put("there")))
        yield endpoint


@pytest.fixture
def client(endpoint):
    with endpoint.client() as client:
        yield client


@pytest.fixture
def unchanged(endpoint):
    """Check that the test proposes nothing."""
    before = endpoint.store.applied()
    yield
    assert endpoint.store.applied() == before


DOCUMENTS = {
    "empty": b"",
    "cut": b'{"operations": [',
    "trailing text": b'{"operations": []} x',
    "array": b"[]",
    "null": b"null",
    "not UTF-8": b'{"token": "\xff"}',
    "UTF-16": json.dumps({"operations": [put("a")]}).encode("utf-16"),
    "deep arrays": b"[" * 500_000,
    "deep objects": b'{"a":' * 100_000 + b"1" + b"}" * 100_000,
    "long number": b'{"operations": ' + b"9" * 900_000 + b"}",
    "NaN": b'{"operations": NaN}',
    "unknown field": b'{"operations": [{"op": "delete", "key": "there"}], "condition": []}',
    "repeated field": b'{"operations": [], "operations": [{"op": "delete", "key": "there"}]}',
    "object for an array": b'{"operations": {}}',
    "null conditions": b'{"operations": [{"op": "delete", "key": "there"}], "conditions": null}',
    "numeric token": b'{"operations": [{"op": "delete", "key": "there"}], "token": 1}',
    "surrogate name": b'{"\\ud800": 1}',
}


@pytest.mark.parametrize("name", DOCUMENTS)
def test_malformed_document(client, unchanged, name):
    response = send(client, BUCKET, DOCUMENTS[name])
    assert (response.status, response.xml().findtext("Code")) == (400, "MalformedJSON")


OPERATIONS = {
    "not an object": ([["op", "delete"], ["key", "a"]], "MalformedJSON"),
    "no op": ({"key": "a"}, "MalformedJSON"),
    "unknown op": ({"op": "append", "key": "a"}, "MalformedJSON"),
    "op of another type": ({"op": [], "key": "a"}, "MalformedJSON"),
    "field of another op": ({**delete("a"), "data": ""}, "MalformedJSON"),
    "version of a delete": ({**delete("a"), "version_id": "null"}, "MalformedJSON"),
    "empty key": (put(""), "MalformedJSON"),
    "numeric key": (put(7), "MalformedJSON"),
    "surrogate key": (put("\ud800"), "MalformedJSON"),
    "long key": (put("é" * 513), "KeyTooLongError"),
    "long source": (move("a", "k" * 1025), "KeyTooLongError"),
    "no source": ({"op": "move", "key": "a"}, "MalformedJSON"),
    "no data": ({"op": "put", "key": "<a>\x00&"}, "MalformedJSON"),
    **{
        f"base64 {text!a}": ({"op": "put", "key": "a", "data": text}, "MalformedJSON")
        for text in ("eA", "e A==", "eA==\n", "eA==eA==", "-_-_", "é===", "=")
    },
    "large data": (put("a", bytes(16 * 1024 + 1)), "EntityTooLarge"),
    "header in the type": (put("a", content_type="a\r\nx: y"), "InvalidArgument"),
    "long type": (put("a", content_type="a" * 1025), "MalformedJSON"),
    "header in a value": (put("a", metadata={"m": "a\r\nx: y"}), "InvalidArgument"),
    "header in a name": (put("a", metadata={"m: a": "b"}), "InvalidArgument"),
    "surrogate in a name": (put("a", metadata={"\ud800": "b"}), "MalformedJSON"),
    "name in two cases": (put("a", metadata={"m": "1", "M": "2"}), "MalformedJSON"),
    "numeric value": (put("a", metadata={"m": 1}), "MalformedJSON"),
    "large metadata": (put("a", metadata={"m": "v" * 2048}), "MetadataTooLarge"),
    "key written twice": (delete("first"), "InvalidRequest"),
    "move of a written key": (move("a", "first"), "InvalidRequest"),
    "move onto itself": (move("there", "there"), "InvalidRequest"),
    "copy onto itself": (copy("there", "there"), "InvalidRequest"),
}


@pytest.mark.parametrize("name", OPERATIONS)
def test_invalid_operation_is_named(client, unchanged, name):
    operation, code = OPERATIONS[name]
    response = transact(client, BUCKET, put("first"), operation)
    error = response.xml()
    assert (response.status, error.findtext("Code"), error.findtext("Operation")) == (
        400,
        code,
        "1",
    )
    assert error.findtext("Message").startswith("Operation 1")


def test_repeated_field_of_an_operation(client, unchanged):
    body = b'{"operations": [{"op": "delete", "key": "a", "key": "there"}]}'
    assert element(send(client, BUCKET, body), "Operation") == "0"


@pytest.mark.parametrize(
    "condition",
    [
        {"key": "a"},
        {"if_match": "*"},
        {"key": "a", "if-match": "*"},
        *(
            matches("a", etag)
            for etag in ("", '""', None, " ", '"* "', "W/a", 'W/"a"', '"a", "b"', "a" * 200)
        ),
    ],
    ids=lambda each: str(each)[:40],
)
def test_invalid_condition_is_named(client, unchanged, condition):
    response = transact(client, BUCKET, put("a"), conditions=[absent("a"), condition])
    assert (response.status, element(response, "Condition")) == (400, "1")


def test_request_past_a_limit(client, unchanged):
    many = [f"k{number}" for number in range(1001)]
    response = transact(client, BUCKET, *map(delete, many))
    assert (response.status, element(response, "Operation")) == (400, "1000")
    response = transact(client, BUCKET, put("a"), conditions=list(map(absent, many)))
    assert (response.status, element(response, "Condition")) == (400, "1000")
    for token in ("", "t" * 129):
        assert transact(client, BUCKET, put("a"), token=token).status == 400
    assert transact(client, BUCKET).status == 400
    body = json.dumps({"operations": [put("a")]}).encode().ljust(2**20 + 1)
    assert send(client, BUCKET, body).code == "MaxMessageLengthExceeded"


def test_metadata_that_outgrows_a_log_entry_when_it_is_encoded(client, unchanged):
    letters = "abcdefghijklmnopqrstuvwxyz0123456789"
    metadata = dict.fromkeys((*letters, *(a + b for a in "ab" for b in letters)), "é")
    operations = [put(str(number), b"", metadata=metadata) for number in range(925)]
    body = json.dumps({"operations": operations}, ensure_ascii=False, separators=(",", ":"))
    response = send(client, BUCKET, body.encode())
    assert (response.status, b"Split it" in response.body) == (400, True)


def test_requests_at_the_limits_succeed(client):
    keys = [f"{number:04}".ljust(400, "k") for number in range(1000)]
    full = transact(client, BUCKET, *map(put, keys), conditions=list(map(absent, keys)))
    assert len(results(full)) == 1000
    again = transact(client, BUCKET, put("a"), conditions=list(map(absent, keys)))
    assert element(again, "FailedConditions") == ",".join(map(str, range(1000)))
    body = json.dumps({"operations": [put("k" * 1024, bytes(16 * 1024))], "token": "t" * 128})
    results(send(client, BUCKET, body.encode().ljust(2**20)))


def test_body_must_match_its_digest(client, unchanged):
    headers = {"content-md5": "1B2M2Y8AsgTpgAmY7PhCfg=="}
    assert transact(client, BUCKET, put("a"), headers=headers).code == "BadDigest"


@pytest.mark.parametrize(
    "header",
    [
        *("x-amz-storage-class", "x-amz-copy-source", "x-amz-meta-a", "x-amz-tagging"),
        *("x-amz-object-lock-mode", "x-amz-server-side-encryption-customer-algorithm"),
    ],
)
def test_header_that_would_have_no_effect_is_refused(client, unchanged, header):
    headers = {header: "STANDARD"}
    assert transact(client, BUCKET, put("a"), headers=headers).status == 501
    assert rename(client, BUCKET, "a", "there", headers).status == 501


@pytest.mark.parametrize(
    ("source", "headers"),
    [
        *((each, {}) for each in ("", "/", f"{BUCKET}/", "%ff", "k" * 1025, "new")),
        ("there?versionId=null", {}),
        ("there", {"if-match": ""}),
        ("there", {"if-unmodified-since": "yesterday"}),
        ("there", {"x-amz-rename-source-if-none-match": ""}),
        ("there", {"x-amz-rename-source-if-modified-since": "0"}),
        ("there", {"x-amz-client-token": "t" * 65}),
        ("there", {"x-amz-client-token": "a b"}),
    ],
    ids=lambda each: str(each)[:40],
)
def test_invalid_rename(client, unchanged, source, headers):
    assert rename(client, BUCKET, "new", source, headers).status == 400


@pytest.mark.parametrize("year", ["0001", "1969"])
def test_rename_with_a_date_before_1970(client, year):
    headers = {"x-amz-rename-source-if-unmodified-since": f"Mon, 01 Jan {year} 00:00:00 GMT"}
    assert rename(client, BUCKET, "new", "there", headers).status in (400, 412)
