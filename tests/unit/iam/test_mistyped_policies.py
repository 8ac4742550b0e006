"""A Deny that can never match is refused in a new or changed policy, and kept in a stored one."""

import asyncio
import json
from unittest.mock import patch

import pytest

from sos.admin.stores.findings import protection_findings
from sos.base.names.kms_key import DEFAULT_KMS_KEY
from sos.iam.actions import ACTIONS
from sos.minio.admin import service  # noqa: F401 - it declares the routes
from sos.minio.admin.routes import ROUTES
from sos.s3.access.policy.ineffective import ineffective_denies
from sos.s3.access.policy.model import PolicyKind
from sos.s3.access.policy.spelling import RESOURCE_TYPES
from tests.support.cluster.identity import allow, policy
from tests.unit.iam.directories import ARN

S3 = "arn:aws:s3:::"


def deny(action, resource="*", **condition):
    return allow(action, resource, Effect="Deny", Condition=condition)


MISTYPED = deny("s3:DeleteObject", "arn:aws:s3:us-east-1:123456789012:logs/*")
MISTYPED_TRUST = {
    "Effect": "Deny",
    "Action": "sts:AssumeRoleWithWebIdentity",
    "Principal": {"AWS": f"{ARN}root"},
}


@pytest.mark.parametrize("action", ["PutPolicy", "PutMinioPolicy"])
@pytest.mark.parametrize(
    ("statement", "advice"),
    [
        (MISTYPED, "no region"),
        (deny("s3:*", [f"{S3}logs/*", "arn:aws:s3::123456789012:more/*"]), "no account"),
        (deny("s3:DeleteObject", f"{S3}logs"), "BUCKET/*"),
        (deny("s3:GetObject*", f"{S3}logs/"), "BUCKET/*"),
        (deny("s3:ListBucket", S3 + "logs/${aws:username}/*"), ":::BUCKET."),
        (deny("s3:*", "arn:aws:s4:::logs/*"), "needs a resource"),
        (deny("s3:*", f"{S3}Logs/*"), "only a-z"),
        (deny("s3:*", f"{S3}s3://logs/*"), "only a-z"),
        (deny("s3:*", f"{S3}logs--old-s3alias/*"), "sos:ReadSnapshot"),
        (deny("s3:DeleteObject", [f"{S3}logs", f"{S3}Old_Bucket/*"]), "only a-z"),
        (deny("s3api:DeleteObject"), "s3:deleteobject"),
        (deny("AmazonS3:*"), "s3:*"),
        (deny("3s:Delete*"), "s3:delete*"),
        (deny("iam:DeleteUsers"), "iam:deleteuser"),
        (deny("admin:CraeteUser"), "admin:createuser"),
        (deny("kms:Decypt"), "kms:decrypt"),
        (deny("kms:Decrypt", f"{S3}logs/*"), "ARN of a KMS key"),
        (deny("iam:AssumeRole"), "sts:assumerole"),
        (deny("iam:*", f"{ARN}users/*"), "spelt user"),
        (deny("sts:AssumeRole", "arn:aws:iam:::role/admin"), "12 digits"),
        (deny("s3:*", StringEquals={"aws:SecureTransport": "False"}), "true or false"),
        (deny("s3:GetObject", StringLike={"s3:prefix": "a/*"}), "only listings"),
        (deny("s3:DeleteObject", StringEquals={"s3:ExistingObjectTag/a": "b"}), "only reads"),
    ],
)
def test_mistyped_deny_is_refused(iam, action, statement, advice):
    document = policy(statement)
    (mistake,) = ineffective_denies(document, PolicyKind.IDENTITY)
    assert advice in mistake
    assert iam.error(action, PolicyName="p", PolicyDocument=document) == "MalformedPolicyDocument"
    iam(action, PolicyName="p", PolicyDocument=policy(statement | {"Effect": "Allow"}))


@pytest.mark.parametrize("action", ["PutPolicy", "PutMinioPolicy"])
def test_deny_that_can_match_or_concerns_another_product_is_stored(iam, action):
    document = policy(
        deny("s3:*", f"{S3}logs"),
        deny("s3:DeleteObject", [f"{S3}logs", f"{S3}logs/*"]),
        deny(["s3:GetObject", "s3:ListBucket"], "arn:*:s3:*:*:logs*"),
        deny("s3:GetObject", S3 + "${aws:username}/*"),
        deny("s3:GetObject", "arn:aws:s3:us-east-1:123456789012:accesspoint/a/object/*"),
        deny(["s3express:*", "kms:Decrypt", "iam:PassRole", "admin:Heal", "s3:CreateJob"]),
        deny("*", "arn:aws:ec2:*:*:instance/*"),
        deny("iam:*", ["arn:aws:iam::*:mfa/*", f"{ARN}user*", "arn:aws:iam::aws:policy/a"]),
        deny("s3:*", Bool={"aws:SecureTransport": "False"}),
        deny("s3:*", StringEquals={"s3:ExistingObjectTag/a": "b"}),
        deny("s3:*", DateGreaterThan={"aws:CurrentTime": ["2027-01-05", "1800000000"]}),
        {"Effect": "Deny", "NotAction": "s3:Get*", "NotResource": f"{S3}logs"},
    )
    iam(action, PolicyName="p", PolicyDocument=document)


@pytest.mark.parametrize(
    "statement",
    [deny("s3:ListBucket", f"{S3}logs/*"), deny("admin:*", f"{S3}*"), deny("sts:*", f"{S3}*")],
)
def test_dialect_decides_what_can_match(iam, statement):
    iam("PutMinioPolicy", PolicyName="p", PolicyDocument=policy(statement))
    assert ineffective_denies(policy(statement), PolicyKind.IDENTITY)


@pytest.mark.parametrize("time", ["2027-01-05 14.30", "20270105"])
def test_ambiguous_time_is_refused(iam, time):
    document = policy(allow("s3:*", Condition={"DateGreaterThan": {"aws:CurrentTime": time}}))
    assert (
        iam.error("PutPolicy", PolicyName="p", PolicyDocument=document) == "MalformedPolicyDocument"
    )


@pytest.mark.parametrize(
    ("action", "arguments", "statement"),
    [
        ("PutPolicy", {"PolicyName": "p"}, MISTYPED),
        ("PutPolicy", {"PolicyName": "p"}, deny("s3api:*")),
        ("PutMinioPolicy", {"PolicyName": "p"}, MISTYPED),
        ("PutRolePolicy", {"RoleName": "r", "PolicyName": "p"}, MISTYPED),
        ("PutMinioServiceAccount", {"AccessKeyId": "key", "SecretAccessKey": "s" * 8}, MISTYPED),
        ("UpdateAssumeRolePolicy", {"RoleName": "r"}, MISTYPED_TRUST),
    ],
)
def test_stored_mistake_can_be_stored_again_until_the_policy_changes(
    iam, action, arguments, statement
):
    iam.create("Role", "r")
    document, changed = policy(statement), policy(statement | {"Sid": "New"})
    assert iam.error(action, PolicyDocument=document, **arguments) == "MalformedPolicyDocument"
    with patch("sos.s3.access.policy.ineffective._describe_mistakes", lambda *_, **__: iter(())):
        iam(action, PolicyDocument=document, **arguments)  # as an older release did
    (finding,) = asyncio.run(protection_findings(iam.store.view, DEFAULT_KMS_KEY))
    assert "can never match" in finding.what
    iam(action, PolicyDocument=json.dumps(json.loads(document), indent=4), **arguments)
    assert iam.error(action, PolicyDocument=changed, **arguments) == "MalformedPolicyDocument"


def test_import_keeps_a_mistyped_deny(iam):
    key = {"AccessKeyId": "key", "SecretAccessKey": "s" * 8, "Enabled": True}
    assert iam("ImportMinioPolicy", PolicyName="p", PolicyDocument=policy(MISTYPED))["IsNew"]
    assert iam("ImportMinioServiceAccount", PolicyDocument=policy(MISTYPED), **key)["IsNew"]


def test_spelling_of_every_declared_action_is_known():
    declared = [f"iam:{each.name}" for each in ACTIONS.values() if not each.is_operator_only]
    declared += [f"admin:{each.permission}" for each in ROUTES.values() if each.permission]
    assert "admin:DeleteUser" in declared
    assert {name.lower() for name in declared} <= RESOURCE_TYPES.keys()


@pytest.mark.parametrize(
    "statement",
    [
        deny(["s3:GetObject", "s3:ListBucket"], f"{S3}logs/secret/*"),
        deny(["s3:DeleteObject", "s3api:DeleteObject"]),
        deny(["s3:DeleteBucket", "s3:DeleteObject"], f"{S3}logs"),
    ],
)
def test_deny_that_matches_some_of_its_actions_is_stored_and_reported(iam, statement):
    iam("PutPolicy", PolicyName="p", PolicyDocument=policy(statement))
    (finding,) = asyncio.run(protection_findings(iam.store.view, DEFAULT_KMS_KEY))
    assert f"can never match {statement['Action'][1]!r}" in finding.what


@pytest.mark.parametrize("action", ["PutPolicy", "PutMinioPolicy"])
def test_working_deny_with_an_impossible_bucket_is_stored_and_reported(iam, action):
    document = policy(deny("s3:DeleteObject", [f"{S3}logs/*", f"{S3}Old_Bucket/*"]))
    iam(action, PolicyName="p", PolicyDocument=document)
    (finding,) = asyncio.run(protection_findings(iam.store.view, DEFAULT_KMS_KEY))
    assert f"can never match '{S3}Old_Bucket/*'" in finding.what
