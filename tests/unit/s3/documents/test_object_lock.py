"""Tests the documents and headers of object lock."""

import pytest

from sos.catalog.schema.buckets.object_lock import DefaultRetention
from sos.catalog.schema.model import LockMode, ObjectLock
from sos.s3.documents.object_lock import (
    lock_headers,
    parse_lock_configuration,
    parse_lock_headers,
    parse_retention,
    render_lock_configuration,
    render_retention,
)
from tests.support.s3.requests import refusal

ON = "<ObjectLockEnabled>Enabled</ObjectLockEnabled>"


def configuration(text: str) -> bytes:
    return f"<ObjectLockConfiguration>{text}</ObjectLockConfiguration>".encode()


def rule(text: str) -> bytes:
    return configuration(f"{ON}<Rule><DefaultRetention>{text}</DefaultRetention></Rule>")


@pytest.mark.parametrize(
    "retention",
    [
        None,
        DefaultRetention(LockMode.GOVERNANCE, 36_500, 0),
        DefaultRetention(LockMode.COMPLIANCE, 0, 1),
    ],
)
def test_a_configuration_reads_back(retention: DefaultRetention | None) -> None:
    assert parse_lock_configuration(render_lock_configuration(retention)) == retention


@pytest.mark.parametrize(
    ("document", "code"),
    [
        (configuration(""), "MalformedXML"),
        (configuration("<ObjectLockEnabled>Disabled</ObjectLockEnabled>"), "MalformedXML"),
        (configuration(f"{ON}<Rule/>"), "MalformedXML"),
        (rule("<Days>1</Days>"), "MalformedXML"),
        (rule("<Mode>governance</Mode><Days>1</Days>"), "MalformedXML"),
        (rule("<Mode>GOVERNANCE</Mode>"), "MalformedXML"),
        (rule("<Mode>GOVERNANCE</Mode><Days>1</Days><Years>1</Years>"), "MalformedXML"),
        (rule("<Mode>GOVERNANCE</Mode><Days>x</Days>"), "MalformedXML"),
        (rule("<Mode>GOVERNANCE</Mode><Days>0</Days>"), "InvalidArgument"),
        (rule("<Mode>GOVERNANCE</Mode><Years>-1</Years>"), "InvalidArgument"),
        (rule("<Mode>GOVERNANCE</Mode><Days>36501</Days>"), "InvalidArgument"),
        (rule(f"<Mode>GOVERNANCE</Mode><Days>{'9' * 5000}</Days>"), "InvalidArgument"),
    ],
)
def test_invalid_configuration_is_refused(document: bytes, code: str) -> None:
    assert refusal(parse_lock_configuration, document).code == code


def test_a_lock_in_headers_reads_back() -> None:
    """The round trip keeps the milliseconds of the date."""
    lock = ObjectLock(LockMode.COMPLIANCE, 1_999_999_999_123, legal_hold=False)
    headers = lock_headers(lock)
    assert ("x-amz-object-lock-retain-until-date", "2033-05-18T03:33:19.123Z") in headers
    assert parse_lock_headers(dict(headers)) == lock
    assert parse_retention(render_retention(lock)) == (lock.mode, lock.until_ms)
    assert parse_lock_headers({}) is None
    assert lock_headers(ObjectLock()) == []
