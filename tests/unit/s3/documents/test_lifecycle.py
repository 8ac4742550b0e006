"""Tests the parsing and rendering of lifecycle documents. botocore reads the results."""

import pytest

from sos.catalog.schema.buckets.lifecycle import pack_rules, unpack_rules
from sos.catalog.schema.model import Expiry
from sos.s3.documents.lifecycle import abort_headers, expiration_headers, parse_lifecycle
from sos.s3.errors import S3Error
from sos.shared.lifecycle_document import render_lifecycle
from tests.support.s3.boto3_calls import parse_response as read

NAMESPACE = "http://s3.amazonaws.com/doc/2006-03-01/"


def xml(*rules: str) -> bytes:
    body = "".join(f"<Rule>{rule}</Rule>" for rule in rules)
    return f'<LifecycleConfiguration xmlns="{NAMESPACE}">{body}</LifecycleConfiguration>'.encode()


ON = "<Status>Enabled</Status>"
ALL = f"<Filter/>{ON}"
DAYS = "<Expiration><Days>3</Days></Expiration>"


@pytest.mark.parametrize(
    "rule",
    [
        f"<ID>a b</ID><Prefix>log/</Prefix>{ON}{DAYS}",
        f"<ID>a</ID><Filter></Filter>{ON}{DAYS}",
        f"<ID>a</ID><Filter><Prefix></Prefix></Filter>{ON}{DAYS}",
        f"<ID>a</ID><Filter><Tag><Key>k</Key><Value></Value></Tag></Filter>{ON}{DAYS}",
        f"<ID>a</ID><Filter><ObjectSizeLessThan>9</ObjectSizeLessThan></Filter>{ON}{DAYS}",
        "<ID>a</ID><Filter><And><Prefix>p</Prefix><Tag><Key>k</Key><Value>v</Value></Tag>"
        "<Tag><Key>l</Key><Value>w</Value></Tag><ObjectSizeGreaterThan>500</ObjectSizeGreaterThan>"
        "<ObjectSizeLessThan>64000</ObjectSizeLessThan></And></Filter><Status>Disabled</Status>"
        "<Expiration><Date>2027-01-01T00:00:00.000Z</Date></Expiration>",
        f"<ID>a</ID>{ALL}<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker>"
        "</Expiration><NoncurrentVersionExpiration><NewerNoncurrentVersions>5"
        "</NewerNoncurrentVersions><NoncurrentDays>30</NoncurrentDays>"
        "</NoncurrentVersionExpiration><AbortIncompleteMultipartUpload><DaysAfterInitiation>7"
        "</DaysAfterInitiation></AbortIncompleteMultipartUpload>",
    ],
)
def test_rules_read_as_they_were_written(rule: str) -> None:
    """Clients such as Terraform compare the rules that they read with those that they wrote."""
    document = xml(rule)
    shown = render_lifecycle(unpack_rules(pack_rules(parse_lifecycle(document))))
    assert read("GetBucketLifecycleConfiguration", shown) == read(
        "GetBucketLifecycleConfiguration", b'<?xml version="1.0" encoding="UTF-8"?>' + document
    )


def test_rules_without_an_id_get_one_each() -> None:
    first, second = parse_lifecycle(xml(ALL + DAYS, ALL + DAYS))
    assert first.name != second.name
    assert len(first.name) == 43


@pytest.mark.parametrize(
    ("code", "rules"),
    [
        ("MalformedXML", []),
        ("MalformedXML", [ALL + DAYS] * 1001),
        ("MalformedXML", [f"{ON}{DAYS}"]),
        ("MalformedXML", [f"<Filter/><Prefix/>{ON}{DAYS}"]),
        ("MalformedXML", [f"<Filter/><Status>enabled</Status>{DAYS}"]),
        ("MalformedXML", [f"<Filter/>{DAYS}"]),
        ("MalformedXML", [f"{ALL}<Expiration><Days>x</Days></Expiration>"]),
        ("MalformedXML", [f"{ALL}<Expiration><Date>20270101</Date><Days>1</Days></Expiration>"]),
        ("MalformedXML", [f"{ALL}<Expiration><Date>soon</Date></Expiration>"]),
        ("MalformedXML", [f"{ALL}<Expiration/>"]),
        (
            "MalformedXML",
            [f"<Filter><ObjectSizeGreaterThan>-1</ObjectSizeGreaterThan></Filter>{ON}{DAYS}"],
        ),
        (
            "MalformedXML",
            [f"<Filter><ObjectSizeLessThan>-1</ObjectSizeLessThan></Filter>{ON}{DAYS}"],
        ),
        ("MalformedXML", [f"{ALL}<NoncurrentVersionExpiration/>"]),
        ("MalformedXML", [f"{ALL}<AbortIncompleteMultipartUpload/>"]),
        ("MalformedXML", [f"<Filter><Prefix/><Tag/></Filter>{ON}{DAYS}"]),
        ("MalformedXML", [f"<Filter><And/></Filter>{ON}{DAYS}"]),
        ("InvalidRequest", [ALL]),
        ("InvalidArgument", [f"<ID>a</ID>{ALL}{DAYS}"] * 2),
        ("InvalidArgument", [f"<ID>{'a' * 256}</ID>{ALL}{DAYS}"]),
        ("InvalidArgument", [f"{ALL}<Expiration><Days>0</Days></Expiration>"]),
        ("InvalidArgument", [f"{ALL}<Expiration><Days>-1</Days></Expiration>"]),
        (
            "InvalidArgument",
            [f"{ALL}<Expiration><Date>2027-01-01T10:00:00Z</Date></Expiration>"],
        ),
        (
            "InvalidRequest",
            [
                f"<Filter><Tag><Key>k</Key><Value>v</Value></Tag></Filter>{ON}"
                "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation>"
                "</AbortIncompleteMultipartUpload>"
            ],
        ),
        (
            "NotImplemented",
            [
                f"{ALL}<Transition><Days>1</Days><StorageClass>GLACIER</StorageClass></Transition>",
            ],
        ),
    ],
)
def test_wrong_rules_are_refused(code: str, rules: list[str]) -> None:
    """SOS never stores a rule that it would not carry out."""
    with pytest.raises(S3Error) as refused:
        parse_lifecycle(xml(*rules))
    assert refused.value.code == code


def test_headers_name_the_rule() -> None:
    """The expiration and abort headers carry the rule's id, URL-encoded."""
    expiry = Expiry(1_356_220_800_000, "a rule/ü")
    date, rule = "Sun, 23 Dec 2012 00:00:00 GMT", "a%20rule%2F%C3%BC"
    assert expiration_headers(expiry) == [
        ("x-amz-expiration", f'expiry-date="{date}", rule-id="{rule}"')
    ]
    assert abort_headers(expiry) == [("x-amz-abort-date", date), ("x-amz-abort-rule-id", rule)]
    assert expiration_headers(None) == abort_headers(None) == []
