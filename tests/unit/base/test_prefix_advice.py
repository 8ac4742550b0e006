"""A prefix that looks like a URL, a path or a pattern gets its likely meaning."""

import pytest

from sos.base.names.prefix_advice import prefix_advice


@pytest.mark.parametrize(
    ("prefix", "advice"),
    [
        ("/2026/", "write a folder as 2026/"),
        ("//2026//q1", "write it as 2026/q1"),
        ("/2026/*", "write a folder as 2026/"),
        ("s3://photos/2026/", "write a folder as 2026/"),
        ("S3://photos/photos/", "write a folder as photos/"),
        ("https://host:9000/photos/2026/", "write a folder as 2026/"),
        ("https://photos.host/photos/a%20b/?x=1", "write a folder as photos/a b/"),
        ("https://example.com/docs/", "write a folder as docs/"),
        ("s3://photos", "for all keys, give no prefix"),
        ("/", "for all keys, give no prefix"),
        ("*", "for all keys, give no prefix"),
    ],
)
def test_likely_meaning_is_given(prefix, advice):
    assert prefix_advice(prefix, "photos").endswith(f": {advice}")


@pytest.mark.parametrize("prefix", ["", "2026/", "a//b", "cache/https://host/", "photos/2026"])
def test_ordinary_prefix_gets_no_advice(prefix):
    assert prefix_advice(prefix, "photos") == ""
