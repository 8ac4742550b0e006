"""What older nodes would misread needs level 16, and what they have stored keeps working."""

from copy import replace

import pytest

from sos.catalog.schema.codec import command_level, encode_command
from sos.catalog.schema.commands import PutBucketSetting
from sos.catalog.schema.model import BucketSetting
from sos.catalog.schema.released.identities import needs_level_16
from sos.catalog.schema.security.condition_keys import KEYS, LATER_KEYS, policy_level
from sos.catalog.schema.security.identities import (
    ChangeIdentities,
    PolicyVersion,
    SessionEnding,
)
from sos.iam.scope import BUILTIN_RECORDS
from sos.s3.access.policy.binding import bind_trust_policy, shown_policy
from sos.s3.access.policy.ineffective import refuse_mistakes
from sos.s3.access.policy.model import PolicyKind
from sos.s3.access.policy.parser import parse_policy, with_bindings
from sos.s3.errors import MalformedPolicy
from tests.support.cluster.identity import allow, policy, trust
from tests.support.samples.identities import SEAL


def web_trust(claims, **more):
    condition = {"StringLike": {f"id.test:{name}": text for name, text in claims.items()}, **more}
    issuer = {"Federated": "arn:aws:iam::123456789012:oidc-provider/id.test"}
    return trust(issuer, "sts:AssumeRoleWithWebIdentity", Condition=condition)


@pytest.mark.parametrize(
    ("text", "is_new"),
    [
        (web_trust({"aud": "a", "sub": "b", "repository_id": "7"}), False),
        (web_trust({"aud": "a", "sub": "*", "repository_id": "7"}), True),
        (web_trust({"oaud": "a", "sub": "b"}), True),
        (web_trust({"aud": "a", "sub": "b"}, Bool={"id.test:email_verified": True}), True),
    ],
)
def test_only_new_forms_of_trust_need_the_level(monkeypatch, text, is_new):
    monkeypatch.setattr("sos.s3.access.policy.binding.unique_id_of", lambda *_: "id")
    stored = bind_trust_policy(None, text)
    assert (policy_level(stored) == 16) is is_new
    assert shown_policy(None, stored) == text


def test_endings_and_new_variables_need_the_level():
    ended = replace(SEAL, endings=(SessionEnding("id", "", 1),))
    assert needs_level_16(ChangeIdentities(access_key="k", seals=(ended,)))
    assert not needs_level_16(ChangeIdentities(access_key="k", seals=(SEAL,)))
    assert policy_level(policy(allow("s3:*", "arn:aws:s3:::${ aws:ResourceAccount, 'a'}"))) == 16


@pytest.mark.parametrize("key", LATER_KEYS)
def test_commands_have_the_level_that_a_key_declares(key):
    text = policy(allow("s3:*", Condition={"Null": {key.upper(): "true"}}))
    text = text.replace(key.upper(), key.upper().replace(":", r"\u003a"))
    parse_policy(text, PolicyKind.IDENTITY)
    version = PolicyVersion(number=1, document=text, created_ms=0)
    record = replace(BUILTIN_RECORDS["SOSAdministrator"], versions=(version,))
    bound = with_bindings(text.encode(), {})
    for command in (
        ChangeIdentities(access_key="k", policies=(record,)),
        PutBucketSetting(access_key="k", bucket="b", setting=BucketSetting.POLICY, document=bound),
    ):
        assert command_level(encode_command(command)) == LATER_KEYS[key].level


@pytest.mark.parametrize(
    ("action", "identity_level"), [("s3:GetObjectAnnotation", 21), ("s3:TagResource", 1)]
)
@pytest.mark.parametrize("field", ["Action", "NotAction"])
def test_action_that_older_nodes_refuse_needs_level_21(action, identity_level, field):
    statement = {"Effect": "Deny", field: [action], "Resource": "arn:aws:s3:::b*"}
    assert policy_level(policy(statement)) == identity_level
    document = policy(statement | {"Principal": "*"}).encode()
    command = PutBucketSetting(
        access_key="k", bucket="b", setting=BucketSetting.POLICY, document=document
    )
    assert command_level(encode_command(command)) == 21


def test_wildcard_cannot_hide_a_later_action_from_older_nodes():
    with pytest.raises(MalformedPolicy, match="invalid action"):
        parse_policy(policy(allow("s3:*Annotation")), PolicyKind.IDENTITY)
    statement = allow("s3:Tag*", "arn:aws:s3:::b", Principal="*")
    with pytest.raises(MalformedPolicy, match="invalid action"):
        parse_policy(policy(statement), PolicyKind.BUCKET, bucket="b")


def test_released_levels_gain_no_key():
    levels = [key.level for key in LATER_KEYS.values() if key.level <= 21]
    assert sorted(levels) == [11] * 8 + [16] * 5
    assert len(KEYS) == 55


def test_text_that_only_resembles_a_key_needs_no_level():
    assert policy_level(policy(allow("s3:*", "arn:aws:s3:::b/aws:ResourceAccount"))) == 1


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
