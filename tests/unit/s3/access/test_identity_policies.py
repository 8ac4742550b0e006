"""Identity, session and trust policies, by the IAM User Guide's policy evaluation logic."""

import json
from copy import replace

import pytest

from sos.s3.access.actions import Permission
from sos.s3.access.decisions import decide, decide_trust, decide_web_identity
from sos.s3.access.permissions import decide_s3, may, may_list_key
from sos.s3.access.policy.builtin import BUILTIN_POLICIES
from sos.s3.access.policy.context import (
    context_of_assume_role,
    context_of_claims,
    context_of_web_session,
)
from sos.s3.access.policy.model import PolicyKind, merge_policies
from sos.s3.access.policy.parser import parse_bucket_policy, parse_policy
from sos.s3.access.policy.text import normalize_policy
from sos.s3.errors import MalformedPolicy
from tests.support.samples.policies import (
    ANN,
    HOME,
    OTHER,
    PROVIDER,
    S3,
    allow,
    deny,
    document,
    parsed,
    rules,
    user,
)

GET = Permission("s3:getobject", "buk", "k")
READ = allow("s3:GetObject", f"{S3}buk/*")
NO_READ = deny("s3:GetObject", f"{S3}buk/*")
TO_USER, TO_ACCOUNT = {"Principal": {"AWS": ANN}}, {"Principal": {"AWS": HOME.number}}
TO_ALL = {"Principal": "*"}


@pytest.mark.parametrize(
    ("identity", "bucket", "same_account", "cross_account"),
    [
        ([], [], False, False),
        ([READ], [], True, False),
        ([], [READ | TO_USER], True, False),
        ([], [READ | TO_ALL], True, False),
        ([], [READ | TO_ACCOUNT], False, False),
        ([], [READ | TO_ACCOUNT, READ | TO_USER], True, False),
        ([READ], [READ | TO_ACCOUNT], True, True),
        ([READ], [READ | TO_USER], True, True),
        ([READ, NO_READ], [READ | TO_USER], False, False),
        ([READ], [READ | TO_USER, NO_READ | TO_ACCOUNT], False, False),
        (
            [READ],
            [READ | TO_ALL, NO_READ | {"NotPrincipal": {"AWS": [ANN, HOME.number]}}],
            True,
            True,
        ),
        ([READ], [READ | TO_ALL, NO_READ | {"NotPrincipal": {"AWS": HOME.number}}], False, False),
        ([], [READ | {"NotPrincipal": {"AWS": HOME.number}}], False, False),
    ],
)
def test_identity_and_bucket_policies_combine(identity, bucket, same_account, cross_account):
    assert may(user(*identity), rules(*bucket), GET, {}) is same_account
    assert may(user(*identity), rules(*bucket, owner=OTHER), GET, {}) is cross_account


def test_grant_to_a_user_reaches_neither_its_account_nor_a_namesake():
    shared = rules(READ | TO_USER, owner=OTHER)
    assert not may(HOME, shared, GET, {})
    assert not may(user(READ, unique_id="id-new-ann"), shared, GET, {})


def test_acl_of_another_account_needs_an_identity_policy():
    listing = Permission("s3:listbucket", "buk")
    assert may(user(), rules(acl="public-read"), listing, {})
    assert not may(user(), rules(acl="private"), listing, {})
    assert not may(user(), rules(acl="public-read", owner=OTHER), listing, {})
    assert may(user(allow("s3:*")), rules(acl="public-read", owner=OTHER), listing, {})


def test_only_the_account_itself_escapes_a_deny_of_policy_changes():
    change = Permission("s3:putbucketpolicy", "buk")
    locked = rules(deny("s3:*", f"{S3}buk") | TO_ALL)
    assert may(HOME, locked, change, {})
    assert may(user(allow("*")), rules(), change, {})
    assert not may(user(allow("*")), locked, change, {})
    assert not may(user(READ), rules(), change, {})
    assert not may(HOME.narrowed(parsed(READ)), rules(), change, {})


def test_decision_names_its_statement():
    def reason(principal):
        return decide_s3(principal, rules(), GET, {}).reason

    writing = parsed(allow("s3:PutObject"), kind=PolicyKind.SESSION)
    assert reason(user(allow("kms:*"), READ)) == "statement 2 of the identity policy allows it"
    assert reason(user(READ, NO_READ | {"Sid": "No"})).startswith("statement 'No' of")
    assert reason(user()) == "no identity policy allows it"
    assert reason(user(READ).narrowed(writing)) == "the session policy does not allow it"
    assert may(HOME.narrowed(merge_policies([writing, parsed(READ)])), rules(), GET, {})


@pytest.mark.parametrize(
    ("pattern", "inside", "outside"),
    [
        ("${aws:username}/*", "ann/k", "anna/k"),
        ("${AWS:UserId}-??", "id-ann-01", "id-ann-1"),
        ("${aws:PrincipalTag/Team}/*", "a*?/k", "abc/k"),
        ("${aws:PrincipalTag/nested}", "${aws:username}${*}", "ann*"),
        ("${aws:PrincipalTag/none, 'all*'}/*", "all*/k", "allo/k"),
        ("${aws:username, 'all'}", "ann", "all"),
        ("${aws:PrincipalTag/none}*", None, "k"),
        ("${*}${?}${$}${aws:username}", "*?$ann", "ab$ann"),
        ("${$}{aws:username}", "${aws:username}", "ann"),
    ],
)
def test_variables_are_literal_text_in_resources_and_conditions(pattern, inside, outside):
    ann = user(
        allow("s3:GetObject", f"{S3}buk/{pattern}"),
        allow("s3:ListBucket", Condition={"StringLike": {"s3:prefix": pattern}}),
        tags={"team": "a*?", "nested": "${aws:username}${*}"}.items(),
    )
    for key in filter(None, (inside, outside)):
        assert may(ann, rules(), replace(GET, key=key), {}) is (key == inside)
        assert may_list_key(ann, rules(), key, {}) is (key == inside)


def test_shared_condition_is_evaluated_for_each_user():
    other_team = {"StringNotEquals": {"s3:ExistingObjectTag/team": "${aws:PrincipalTag/team}"}}
    bucket = rules(NO_READ | TO_ALL | {"Condition": other_team})
    users = [user(READ, tags=tags) for tags in ([("team", "a")], [("team", "b")], [])]
    found = [may(each, bucket, GET, {"s3:existingobjecttag/team": "a"}) for each in users]
    assert found == [True, False, False]


def test_variable_does_not_make_a_bucket_policy_private():
    always = {"Condition": {"StringEquals": {"aws:userid": "${aws:userid}"}}}
    assert rules(READ | TO_ALL | always).policy.is_public


def test_stored_policy_without_bindings_has_no_variables():
    text = document(allow("s3:GetObject", f"{S3}buk/${{aws:userid}}") | TO_ALL).replace(
        b"$", b"\\u0024"
    )
    assert parse_bucket_policy(text, "buk").condition_keys == set()
    stored_now = normalize_policy(text, "buk", minio_compat=False)
    assert parse_bucket_policy(stored_now, "buk").condition_keys == {"aws:userid"}


@pytest.mark.parametrize(
    ("statement", "action", "resource", "is_allowed"),
    [
        (
            allow("iam:*Key*", "arn:aws:iam::*:user/${aws:username}"),
            "iam:CreateAccessKey",
            ANN,
            True,
        ),
        (allow("iam:*", "arn:aws:iam::*:user/${aws:username}"), "iam:GetUser", f"{ANN}a", False),
        (allow("*", f"{S3}*"), "iam:ListUsers", "*", False),
        (allow("s3:*", f"{S3}*"), "s3:ListAllMyBuckets", "*", True),
        (allow("s3:*", f"{S3}buk*"), "s3:ListAllMyBuckets", "*", False),
        (allow("s3:*", "arn:*:s3:*:*:buk"), "s3:CreateBucket", f"{S3}buk", True),
        (allow("s3:*", "arn:aws:s3:*:*:job/*"), "s3:GetObject", f"{S3}buk/a:job/k", False),
        (allow(["s3:CreateJob", "s3:ListenBucketNotification"]), "s3:ListBucket", "*", False),
        (
            allow("kms:*", Condition={"StringLike": {"kms:ViaService": "*"}}),
            "s3:GetObject",
            "*",
            False,
        ),
        ({"Effect": "Allow", "Action": ["admin:*"]}, "admin:ServerInfo", "*", True),
        ({"Effect": "Allow", "Action": ["kms:*"]}, "admin:ServerInfo", "*", False),
        ({"Effect": "Allow", "NotAction": "iam:*", "Resource": "*"}, "iam:GetUser", ANN, False),
        ({"Effect": "Allow", "NotAction": "kms:*", "Resource": "*"}, "iam:GetUser", ANN, True),
    ],
)
def test_actions_without_a_bucket(statement, action, resource, is_allowed):
    assert decide(user(statement), action, resource, {}).is_allowed is is_allowed


def test_lakehouse_session_is_confined_to_its_table():
    table = "w/t${*}${?}${$}/*"
    policy = parsed(
        allow(
            ["s3:GetObject", "s3:GetObjectVersion", "s3:PutObject", "s3:DeleteObject"],
            f"{S3}buk/{table}",
        ),
        allow(["s3:AbortMultipartUpload", "s3:ListMultipartUploadParts"], f"{S3}buk/{table}"),
        allow("s3:ListBucket", f"{S3}buk", Condition={"StringLike": {"s3:prefix": table}}),
        allow("s3:GetBucketLocation", f"{S3}buk"),
        allow(["kms:Decrypt", "kms:DescribeKey"], "arn:aws:kms:us-east-1:111122223333:key/*"),
        kind=PolicyKind.SESSION,
    )
    for key, is_inside in (("w/t*?$/data", True), ("w/tab$/data", False)):
        assert may(HOME.narrowed(policy), rules(), replace(GET, key=key), {}) is is_inside
        assert may_list_key(HOME.narrowed(policy), rules(), key, {}) is is_inside
    assert not may(HOME.narrowed(parsed(deny("*"))), rules(), GET, {})
    assert not may(HOME.narrowed(parsed(allow("kms:*"))), rules(), GET, {})


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("read-only", "GetObject ListBucket"),
        ("write-only", "PutObject"),
        ("read-write", "GetObject ListBucket PutObject DeleteObject"),
    ],
)
def test_builtin_policies(name, expected):
    ann = user(*json.loads(BUILTIN_POLICIES[name])["Statement"])
    actions = [
        "GetObject",
        "ListBucket",
        "PutObject",
        "DeleteObject",
        "PutBucketPolicy",
        "PutObjectAcl",
    ]
    assert [
        each for each in actions if decide(ann, f"s3:{each}", "*", {}).is_allowed
    ] == expected.split()


@pytest.mark.parametrize(
    ("statement", "problem"),
    [
        (READ | TO_ALL, "prohibited field Principal"),
        (allow("s3:GetObjects"), "invalid action"),
        (allow("GetObject"), "invalid action"),
        ({"Effect": "Allow", "Action": "s3:*"}, "Missing required field Resource"),
        (deny("s3:*", "buk/*"), "invalid resource"),
        (deny("s3:*", "arn:aws:s3::buk/*"), "invalid resource"),
        (deny("s3:*", "arn:aws-cn:s3:::buk/*"), "invalid resource"),
        (deny("s3:ListenBucketNotification"), "needs s3:ListBucket"),
        (deny("*", f"{S3}${{aws:username"), "Invalid policy variable"),
        (deny("*", f"{S3}${{ldap:user}}"), "Unsupported policy variable"),
        (deny("*", f"{S3}${{s3:RequestObjectTagKeys}}"), "Unsupported policy variable"),
        (deny("*", Condition={"StringEquals": {"id.example:groups": "a"}}), "condition key"),
        (deny("*", Condition={"NumericEquals": {"s3:max-keys": "${aws:userid}"}}), "Invalid value"),
        (allow("*", S3 + "${aws:username}" * 101), "100 variables"),
        (allow("*", S3 + "*a" * 300), "too many wildcards"),
        (allow("*", f"{S3}*?{'a' * 300}*"), "too many wildcards"),
        (allow("*", f"{S3}*?${{aws:UserAgent}}*"), "between two"),
    ],
)
def test_what_cannot_be_honoured_is_refused(statement, problem):
    with pytest.raises(MalformedPolicy) as refusal:
        parsed(statement)
    assert problem in refusal.value.message


@pytest.mark.parametrize("kind", PolicyKind)
@pytest.mark.parametrize("text", ["", "{}", "{\ud800", '{"Bindings":1,', '{"Statement":[[]]}'])
def test_broken_document_is_refused(kind, text):
    with pytest.raises(MalformedPolicy):
        parse_policy(text, kind)


def trust(action, **fields):
    return parsed({"Effect": "Allow", "Action": action, **fields}, kind=PolicyKind.TRUST)


@pytest.mark.parametrize(
    ("caller", "trusted", "same_account", "cross_account"),
    [
        (user(), TO_USER, True, False),
        (user(), TO_ACCOUNT, False, False),
        (user(allow("sts:AssumeRole")), TO_ACCOUNT, True, True),
        (user(deny("sts:*")), TO_USER, False, False),
        (user(allow("*")).narrowed(parsed(READ)), TO_USER, False, False),
        (HOME, TO_ACCOUNT, True, True),
        (HOME, TO_USER, False, False),
    ],
)
def test_assuming_a_role(caller, trusted, same_account, cross_account):
    policy = trust("sts:AssumeRole", **trusted, Condition={"StringEquals": {"sts:ExternalId": "x"}})

    def assumes(owner, external_id):
        arn, context = (
            f"arn:aws:iam::{owner.number}:role/r",
            context_of_assume_role("s", external_id),
        )
        return decide_trust(caller, policy, "sts:AssumeRole", arn, context).is_allowed

    assert (assumes(HOME, "x"), assumes(OTHER, "x")) == (same_account, cross_account)
    assert not assumes(HOME, None)


AUD, SUB, GROUPS = (f"id.example/Realm:{claim}" for claim in ("aud", "sub", "groups"))
FOR_SOS = {"StringEquals": {AUD: "sos"}}


def web_trust(condition):
    return trust("sts:*", Principal={"Federated": PROVIDER}, Condition=condition)


@pytest.mark.parametrize(
    "condition",
    [
        {},
        FOR_SOS,
        {"StringEquals": {SUB: "me"}},
        {"StringLike": {AUD: "*", SUB: "me"}},
        {"StringEquals": {AUD: "sos", SUB: f"${{{SUB}}}"}},
        {"StringEquals": {AUD: "sos", "other.example:sub": "me"}},
        *(
            FOR_SOS | {"StringLike": {SUB: each}}
            for each in ("*", "?*", "*:*", ["me", "**"], "repo:*/*", "system:*")
        ),
        FOR_SOS | {"StringEqualsIfExists": {GROUPS: "staff"}},
        FOR_SOS | {"ForAllValues:StringEquals": {GROUPS: "staff"}},
        FOR_SOS | {"StringNotEquals": {SUB: "me"}},
        FOR_SOS | {"Null": {SUB: "false"}},
    ],
)
def test_web_identity_trust_must_restrict_audience_and_subject(condition):
    with pytest.raises(MalformedPolicy):
        web_trust(condition)


def test_web_identity_trust_must_name_its_issuer():
    with pytest.raises(MalformedPolicy):
        trust("*", **TO_ALL)


@pytest.mark.parametrize(
    ("claims", "unmet"),
    [
        ({}, None),
        ({"groups": "staff"}, None),
        ({"groups": []}, GROUPS),
        ({"groups": ["x\nstaff"]}, GROUPS),
        ({"groups": ["staff", "guests"]}, GROUPS),
        ({"sub": "repo:else/app", "SUB": "repo:acme/app"}, SUB),
    ],
)
def test_claims_decide_a_web_identity(claims, unmet):
    policy = web_trust(
        {
            **FOR_SOS,
            "StringLike": {SUB: "repo:acme/*"},
            "ForAnyValue:StringEquals": {GROUPS: "staff"},
            "StringNotEquals": {GROUPS: "guests"},
        }
    )
    claims = {"sub": "repo:acme/app", "groups": ["all", "staff"]} | claims
    context = context_of_claims("https://id.example/Realm/", claims, "sos")
    decision = decide_web_identity(policy, "id-provider", context)
    assert decision.is_allowed is (unmet is None)
    assert unmet is None or unmet.lower() in decision.reason
    assert not decide_web_identity(policy, "id-other", context).is_allowed


def test_session_keeps_claims_for_variables():
    kept = context_of_web_session("http://127.0.0.1:81", {"sub": "7", "email": "a@b"}, "sos")
    ann = user(allow("s3:*", S3 + "buk/${127.0.0.1:81:sub}/${jwt:email}")).with_context(kept)
    assert may(ann, rules(), replace(GET, key="7/a@b"), {})
    assert not ann.needs_request_context
