"""Tests the parameters and continuation tokens of listings."""

import pytest

from sos.catalog.schema.model import BucketRecord
from sos.s3.documents.listing import (
    list_position,
    open_token,
    page_buckets,
    parse_list_parameters,
    parse_upload_marker,
    parse_version_marker,
    seal_token,
)
from tests.support.s3.requests import refusal

SECRET = bytes(range(32))


@pytest.mark.parametrize(
    ("text", "value"),
    [("0", 0), ("1", 1), ("1000", 1000), ("1001", 1000), ("2147483647", 1000), ("007", 7)],
)
def test_max_keys(text: str, value: int) -> None:
    """A value above 1,000 is reduced to 1,000, and 0 asks for an empty page."""
    assert parse_list_parameters({"max-keys": text}).max_keys == value


@pytest.mark.parametrize(
    "text", ["-1", "x", "", "2147483648", "-2147483649", "1.0", " 1", "9" * 30, "١"]
)
@pytest.mark.parametrize("name", ["max-keys", "max-uploads"])
def test_bad_page_sizes(name: str, text: str) -> None:
    """A page size that is negative or not an int32 is an InvalidArgument."""
    error = refusal(parse_list_parameters, {name: text}, size_name=name)
    assert (error.status, error.code) == (400, "InvalidArgument")
    assert error.fields == (("ArgumentName", name), ("ArgumentValue", text))


def test_negative_page_size_has_the_aws_message() -> None:
    error = refusal(parse_list_parameters, {"max-keys": "-5"})
    assert error.message == "Argument maxKeys must be an integer between 0 and 2147483647"


def test_encoding_type() -> None:
    """Any ``encoding-type`` but ``url``, even an empty one, is an InvalidArgument."""
    assert parse_list_parameters({"encoding-type": "url"}).encodes_url
    assert not parse_list_parameters({}).encodes_url
    for text in ("", "URL", "base64"):
        assert refusal(parse_list_parameters, {"encoding-type": text}).code == "InvalidArgument"


def test_version_markers() -> None:
    """A version marker needs a key marker."""
    assert parse_version_marker({}) == ("", "")
    assert parse_version_marker({"key-marker": "k"}) == ("k", "")
    assert parse_version_marker({"key-marker": "k", "version-id-marker": "null"}) == ("k", "null")
    for params in (
        {"version-id-marker": "null"},
        {"version-id-marker": "null", "key-marker": ""},
        {"version-id-marker": "", "key-marker": "k"},
    ):
        assert refusal(parse_version_marker, params).code == "InvalidArgument"


def test_upload_markers() -> None:
    """An upload marker is ignored without a key marker. With one, it must be a valid id."""
    assert parse_upload_marker({"upload-id-marker": "u"}) == ("", None)
    assert parse_upload_marker({"key-marker": "k"}) == ("k", None)
    upload = "0123456789abcdef" * 2
    assert parse_upload_marker({"key-marker": "k", "upload-id-marker": upload}) == (
        "k",
        bytes.fromhex(upload),
    )
    error = refusal(parse_upload_marker, {"key-marker": "k", "upload-id-marker": "u"})
    assert error.code == "InvalidArgument"


def test_tokens() -> None:
    """A token is stateless and URL-safe, and needs only the cluster's secret to verify."""
    for last in ("a", "dir/", "é😀", "\x00", "k" * 1024):
        token = seal_token(SECRET, last)
        assert open_token(SECRET, token).after == last
        assert set(token) <= set("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_")


def test_foreign_tokens() -> None:
    """A foreign, altered or empty token is refused, and so is one from another kind of listing."""
    token = seal_token(SECRET, "key")
    buckets = [bucket("aaa"), bucket("bbb")]
    page = page_buckets(buckets, secret=SECRET, prefix="", token="", max_buckets=1)
    assert page.next_token is not None
    changed = token[:5] + ("A" if token[5] != "A" else "B") + token[6:]
    skipped = token[:4] + "!!!!" + token[4:]
    for text in ("", "x", "é", token[:-1], changed, skipped, token + "AAAA", "=" * 9, "A" * 5000):
        error = refusal(open_token, SECRET, text)
        assert (error.status, error.code) == (400, "InvalidArgument")
        assert error.message == "The continuation token provided is incorrect"
    assert refusal(open_token, bytes(32), token).code == "InvalidArgument"
    assert refusal(open_token, SECRET, page.next_token).code == "InvalidArgument"


def test_position() -> None:
    """The token takes precedence over ``start-after``. An empty token counts as absent."""
    token = seal_token(SECRET, "t")
    assert list_position(SECRET, token=token, start_after="s").after == "t"
    assert list_position(SECRET, token=None, start_after="s").after == "s"
    assert list_position(SECRET, token=None, start_after=None).after == ""
    assert list_position(SECRET, token="", start_after="s").after == "s"


def bucket(name: str) -> BucketRecord:
    return BucketRecord(name=name, created_ms=0, object_count=0, size_bytes=0, bucket_id=1)


def test_pages_of_buckets() -> None:
    """The pages add up to the whole list, and the last one has no token."""
    buckets = [bucket(f"b{number:02d}") for number in range(7)] + [bucket("other")]
    seen: list[str] = []
    token = ""
    while True:
        page = page_buckets(buckets, secret=SECRET, prefix="b", token=token, max_buckets=3)
        seen += [found.name for found in page.buckets]
        if page.next_token is None:
            break
        token = page.next_token
    assert seen == [f"b{number:02d}" for number in range(7)]
    everything = page_buckets(buckets, secret=SECRET, prefix="", token="", max_buckets=8)
    assert (len(everything.buckets), everything.next_token) == (8, None)
