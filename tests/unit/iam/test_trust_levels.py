"""Stored policies keep their meaning, and a node of 0.9.0 can parse every new one."""

import asyncio
from unittest.mock import patch

import pytest

from sos.admin.stores.findings import protection_findings
from sos.base.names.kms_key import DEFAULT_KMS_KEY
from sos.catalog.schema.security.condition_keys import EXTENDED_KEYS, KEYS
from sos.s3.access.policy.binding import bind_trust_policy, shown_policy
from sos.s3.access.policy.ineffective import refuse_mistakes
from sos.s3.access.policy.model import PolicyKind
from sos.s3.access.policy.parser import parse_policy, with_bindings
from sos.s3.access.policy.trust import CLIENT_CLAIM
from sos.s3.errors import MalformedPolicy
from tests.support.cluster.identity import allow, policy, trust

ISSUER = "arn:aws:iam::123456789012:oidc-provider/id.test"


def web_trust(claims, **more):
    condition = {"StringLike": {f"id.test:{name}": text for name, text in claims.items()}, **more}
    return trust({"Federated": ISSUER}, "sts:AssumeRoleWithWebIdentity", Condition=condition)


@pytest.mark.parametrize(
    ("text", "is_marked"),
    [
        (web_trust({"aud": "a", "sub": "b", "repository_id": "7"}), False),
        (web_trust({"aud": "a", "sub": "*", "repository_id": "7"}), False),
        (web_trust({"oaud": "a", "sub": "b"}), True),
        (web_trust({"aud": "a", "sub": "b"}, Bool={"id.test:email_verified": True}), False),
    ],
)
def test_only_a_trust_policy_with_oaud_gets_the_note_for_that_key(monkeypatch, text, is_marked):
    monkeypatch.setattr("sos.s3.access.policy.binding.unique_id_of", lambda *_: "id")
    stored = bind_trust_policy(None, text)
    assert ("sos:level16" in stored) is is_marked
    assert shown_policy(None, stored) == text


@pytest.mark.parametrize(("notes", "is_allowed"), [({}, False), ({"sos:level16": ""}, True)])
def test_oaud_holds_only_in_a_policy_that_was_stored_with_the_note(notes, is_allowed):
    text = web_trust({"aud": "a", "oaud": "a", "sub": "job"})
    stored = with_bindings(text.encode(), notes | {ISSUER: "id"})
    (statement,) = parse_policy(stored, PolicyKind.TRUST).statements
    claims = {f"id.test:{name}": "a" for name in ("aud", "oaud", CLIENT_CLAIM)}
    context = claims | {"id.test:sub": "job"}
    assert all(condition.holds(context) for condition in statement.conditions) is is_allowed


def test_doctor_reports_a_stored_role_that_other_customers_can_assume(iam):
    arn = iam("CreateOpenIDConnectProvider", Url="https://id.test")["OpenIDConnectProviderArn"]
    text = web_trust({"aud": "a", "sub": "organization:*"}).replace(ISSUER, arn)
    with patch("sos.s3.access.policy.ineffective.open_to_other_customers", lambda _: None):
        iam("CreateRole", RoleName="wide", AssumeRolePolicyDocument=text)
    findings = asyncio.run(protection_findings(iam.store.view, DEFAULT_KMS_KEY))
    assert any("also matches other customers" in finding.what for finding in findings)


def test_policies_gain_no_key_that_0_9_0_cannot_parse():
    """A new key needs a check of the feature level before a policy with it is stored."""
    assert (len(KEYS), len(EXTENDED_KEYS)) == (55, 13)


def test_wildcard_that_0_9_0_cannot_parse_is_refused():
    with pytest.raises(MalformedPolicy, match="invalid action"):
        parse_policy(policy(allow("s3:*Annotation")), PolicyKind.IDENTITY)
    statement = allow("s3:Tag*", "arn:aws:s3:::b", Principal="*")
    with pytest.raises(MalformedPolicy, match="invalid action"):
        parse_policy(policy(statement), PolicyKind.BUCKET, bucket="b")


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        (web_trust({"aud": "a", "sub": "organization:*"}), PolicyKind.TRUST),
        (policy(allow("s3:Get*", Sid="A"), allow("s3:Put*", Sid="A")), PolicyKind.IDENTITY),
    ],
)
def test_stored_policy_can_be_read_and_put_again(text, kind):
    parsed = parse_policy(text, kind)
    refuse_mistakes(parsed, text, previous=text)
    with pytest.raises(MalformedPolicy):
        refuse_mistakes(parsed, text)


def test_only_the_iam_api_refuses_a_repeated_sid(iam):
    text = policy(allow("s3:Get*", Sid="A"), allow("s3:Put*", Sid="A"))
    caller = iam.user("alice", allow("iam:*"))
    arguments = {"UserName": "alice", "PolicyName": "twice", "PolicyDocument": text}
    assert iam.error("PutUserPolicy", caller, **arguments) == "MalformedPolicyDocument"
    iam("PutUserPolicy", **arguments)
