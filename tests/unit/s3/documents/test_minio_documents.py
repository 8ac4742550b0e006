"""Lifecycle rules and policies as MinIO's clients write them, and policies as editors save them."""

import json

import pytest

from sos.catalog.schema.buckets.lifecycle import pack_rules, unpack_rules
from sos.s3.access.policy.parser import POLICY_BYTES_MAX, parse_bucket_policy
from sos.s3.access.policy.text import normalize_policy
from sos.s3.documents.lifecycle import parse_lifecycle
from sos.shared.lifecycle_document import render_lifecycle
from sos.shared.lifecycle_rule import DAY_MS
from tests.support.s3.requests import refusal

HINT = "--s3-compat minio"
WEEK = "<Expiration><Days>7</Days></Expiration>"
KEEP = "<NewerNoncurrentVersions>{}</NewerNoncurrentVersions>"
ONE_DAY = "<NoncurrentDays>1</NoncurrentDays>"
STATEMENT = {
    "Effect": "Deny",
    "Principal": {"AWS": ["*"]},
    "Action": "s3:GetObject",
    "Resource": "arn:aws:s3:::b/é/*",
}
POLICY = {"Version": "2012-10-17", "Statement": [STATEMENT]}


def lifecycle(content):
    rule = f"<Rule><ID>a</ID><Status>Enabled</Status>{content}</Rule>"
    return f"<LifecycleConfiguration>{rule}</LifecycleConfiguration>".encode()


def noncurrent(content):
    return f"<NoncurrentVersionExpiration>{content}</NoncurrentVersionExpiration>"


def policy_with(**fields):
    return POLICY | {"Statement": [STATEMENT | fields]}


@pytest.mark.parametrize(
    ("content", "fields"),
    [
        (WEEK, {"prefix": "", "days": 7}),
        (f"<Filter/><Prefix>logs/</Prefix>{WEEK}", {"prefix": "logs/"}),
        (f"<Filter><Prefix/></Filter><Prefix>logs/</Prefix>{WEEK}", {"prefix": "logs/"}),
        (f"<Filter><Tag><Key>k</Key></Tag></Filter>{WEEK}", {"tags": (("k", ""),)}),
        ("<Filter/>" + noncurrent(KEEP.format(3)), {"newer_noncurrent": 3, "noncurrent_days": 0}),
        ("<Filter/>" + noncurrent(KEEP.format(0) + ONE_DAY), {"newer_noncurrent": None}),
        ("<Prefix>a</Prefix>" + noncurrent(KEEP.format(3) + ONE_DAY), {"newer_noncurrent": 3}),
    ],
)
def test_minio_lifecycle_rule_needs_the_compatibility_mode(content, fields):
    error = refusal(parse_lifecycle, lifecycle(content))
    assert error.status == 400
    assert HINT in error.message
    stored = unpack_rules(pack_rules(parse_lifecycle(lifecycle(content), minio_compat=True)))
    assert {name: getattr(stored[0], name) for name in fields} == fields
    assert parse_lifecycle(render_lifecycle(stored), minio_compat=True) == stored


def test_versions_beyond_the_count_expire_at_the_next_midnight():
    (rule,) = parse_lifecycle(lifecycle(noncurrent(KEEP.format(3))), minio_compat=True)
    assert rule.noncurrent_expiry_ms(5 * DAY_MS + 1) == 6 * DAY_MS


@pytest.mark.parametrize(
    "content",
    [
        f"<Filter><Prefix>a</Prefix></Filter><Prefix>b</Prefix>{WEEK}",
        f"<Filter><Tag><Key>k</Key><Value>v</Value></Tag></Filter><Prefix/>{WEEK}",
        "<Filter/>" + noncurrent(KEEP.format(0)),
        "<Filter/>" + noncurrent(""),
    ],
)
@pytest.mark.parametrize("minio_compat", [False, True])
def test_ambiguous_rule_is_refused_in_both_modes(content, minio_compat):
    error = refusal(parse_lifecycle, lifecycle(content), minio_compat=minio_compat)
    assert error.status == 400
    assert HINT not in error.message


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        (POLICY | {"ID": ""}, POLICY | {"Id": ""}),
        (POLICY | {"Id": None}, POLICY),
        (policy_with(SID="a"), policy_with(Sid="a")),
        (policy_with(Sid=None, NotAction=[], NotResource=None, NotPrincipal={}), POLICY),
        (policy_with(Principal={"aws": ["*"]}), POLICY),
        (
            {"version": "2012-10-17", "statement": [{k.lower(): v for k, v in STATEMENT.items()}]},
            POLICY,
        ),
    ],
)
def test_minio_policy_is_stored_in_aws_spelling(written, meant):
    data = json.dumps(written).encode()
    error = refusal(normalize_policy, data, "b", minio_compat=False)
    assert error.code == "MalformedPolicy"
    assert HINT in error.message
    assert json.loads(normalize_policy(data, "b", minio_compat=True)) == meant


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (json.dumps(policy_with(effect="Allow")), "Effect is repeated"),
        (json.dumps(POLICY).replace('"Effect"', '"Effect": "Allow", "Effect"'), "'Effect' is rep"),
        (json.dumps(policy_with(Conditions={})), "Unknown field Conditions"),
        (json.dumps(policy_with(Condition=None)), "Conditions must be an object"),
        (json.dumps(policy_with(Action=[], NotAction=[])), "both Action and NotAction"),
        (json.dumps(policy_with(Effect="Deny ")), "'Deny '"),
        (json.dumps(policy_with(Action="s3:GetObjects")), "'s3:GetObjects'"),
        (json.dumps(POLICY).replace("/*", "/\\u0024{aws:nobody}"), "variable: aws:nobody"),
        ('{\n"Version": "2012-10-17",,}', "line 2"),
    ],
)
@pytest.mark.parametrize("minio_compat", [False, True])
def test_mistake_in_a_policy_is_named(text, problem, minio_compat):
    error = refusal(normalize_policy, text.encode(), "b", minio_compat=minio_compat)
    assert error.code == "MalformedPolicy"
    assert problem in error.message
    assert HINT not in error.message


def test_policy_is_stored_without_a_byte_order_mark():
    text = "\n " + json.dumps(POLICY, indent=2, ensure_ascii=False)
    stored = normalize_policy(text.encode("utf-8-sig"), "b", minio_compat=False)
    assert stored == text.encode()
    assert len(parse_bucket_policy(stored, "b").statements) == 1


@pytest.mark.parametrize("minio_compat", [False, True])
def test_plain_policy_is_stored_byte_for_byte(minio_compat):
    data = json.dumps(POLICY, indent=2).replace("\n", "\r\n").encode()
    assert normalize_policy(data, "b", minio_compat=minio_compat) == data


def test_policy_size_does_not_count_a_byte_order_mark():
    text = json.dumps(POLICY).ljust(POLICY_BYTES_MAX)
    assert normalize_policy(text.encode("utf-8-sig"), "b", minio_compat=False) == text.encode()
    too_large = (text + " ").encode("utf-8-sig")
    assert refusal(normalize_policy, too_large, "b", minio_compat=False).code == "PolicyTooLarge"


@pytest.mark.parametrize("encoding", ["latin-1", "utf-16", "utf-16-be"])
def test_policy_in_another_encoding_names_the_cause(encoding):
    data = json.dumps(POLICY, ensure_ascii=False).encode(encoding)
    assert "as UTF-8" in refusal(normalize_policy, data, "b", minio_compat=False).message
