"""Tests policy validation, and access under policies, ACLs, ownership and public access blocks."""

import json
from copy import replace
from typing import Any

import pytest

from sos.base.errors import NotAllowed
from sos.catalog.schema.model import NOBODY, ROOT_ACCOUNT, AccountId, account_number
from sos.catalog.schema.security.condition_keys import SEPARATOR, TAG_KEYS
from sos.s3.access.actions import DECIDED_ACTIONS, Permission, required_permissions
from sos.s3.access.buckets.bucket_settings import BLOCKED, OPEN, Ownership, PublicAccessBlock
from sos.s3.access.permissions import BucketRules, may, stored_acl
from sos.s3.access.policy.conditions import parse_conditions
from sos.s3.access.policy.parser import POLICY_BYTES_MAX, parse_bucket_policy
from sos.s3.access.principals.principal import principal_of
from sos.s3.errors import S3Error
from tests.support.s3.requests import find_operation, refusal
from tests.support.samples.catalog import object_record
from tests.support.samples.limited_keys import REQUESTS

ROOT_ID = "0a" * 32
ROOT, ALICE = AccountId(""), AccountId("0b" * 32)
STATEMENT = {
    "Effect": "Allow",
    "Principal": "*",
    "Action": "s3:GetObject",
    "Resource": "arn:aws:s3:::buk/*",
}


def policy_of(*statements: dict[str, Any], **more: Any) -> bytes:
    return json.dumps({"Version": "2012-10-17", "Statement": statements, **more}).encode()


def changed(**fields: Any) -> bytes:
    """Return a policy whose valid statement has ``fields`` replaced. None removes a field."""
    return policy_of({name: value for name, value in (STATEMENT | fields).items() if value})


# --- invalid policies -----------------------------------------------------------------------------
BAD: dict[str, bytes] = {
    "empty": b"",
    "not JSON": b"{",
    "no object": b"[]",
    "lone surrogate": b'{"Version": "2012-10-17", "Id": "\\ud800", "Statement": []}',
    "deep": b'{"Statement":' + b"[" * 10_000,
    "repeated name": b'{"Version": "2012-10-17", "Version": "2012-10-17", "Statement": []}',
    "no statement": policy_of(),
    "statement is a text": json.dumps({"Statement": "x"}).encode(),
    "version": policy_of(STATEMENT, Version="2013-01-01"),
    "unknown field": policy_of(STATEMENT, Extra=1),
    "unknown field of a statement": changed(Extra="x"),
    "effect": changed(Effect="allow"),
    "no effect": changed(Effect=None),
    "action": changed(Action="s3:GetObjekt"),
    "action of another service": changed(Action="ec2:*"),
    "no action": changed(Action=None),
    "two kinds of action": changed(NotAction="s3:PutObject"),
    "action that is a number": changed(Action=[1]),
    "bucket action on objects": changed(Action="s3:ListBucket"),
    "object action on the bucket": changed(Resource="arn:aws:s3:::buk"),
    "resource": changed(Resource="buk/*"),
    "resource of another bucket": changed(Resource="arn:aws:s3:::other/*"),
    "no resource": changed(Resource=None),
    "principal": changed(Principal={"AWS": "alice"}),
    "principal that is a user": changed(Principal={"AWS": "arn:aws:iam::111111111111:user/a"}),
    "principal that is a service": changed(Principal={"Service": "s3.amazonaws.com"}),
    "no principal": changed(Principal=None),
    "variable": changed(Resource="arn:aws:s3:::buk/${aws:username}/*"),
    "variable beside an escape": changed(Resource="arn:aws:s3:::buk/${*}${x}"),
    "escape in a condition": changed(Condition={"StringLike": {"s3:prefix": "${*}"}}),
    "condition": changed(Condition="x"),
    "condition key": changed(Condition={"StringEquals": {"aws:PrincipalTag/team": "x"}}),
    "condition operator": changed(Condition={"StringIs": {"s3:prefix": "x"}}),
    "set operator": changed(Condition={"ForSomeValues:StringEquals": {"s3:prefix": "x"}}),
    "tag without a key": changed(Condition={"StringEquals": {"s3:ExistingObjectTag/": "x"}}),
    "operator of another kind": changed(Condition={"NumericEquals": {"s3:prefix": "1"}}),
    "address": changed(Condition={"IpAddress": {"aws:SourceIp": "10.0.0.0/99"}}),
    "number": changed(Condition={"NumericEquals": {"s3:max-keys": "nan"}}),
    "date": changed(Condition={"DateLessThan": {"aws:CurrentTime": "soon"}}),
    "no value": changed(Condition={"StringEquals": {"s3:prefix": []}}),
    "too many wildcards": changed(Resource=[f"arn:aws:s3:::buk/?{n}*" for n in range(101)]),
    "invalid Null value": changed(Condition={"Null": {"s3:prefix": "x"}}),
}


@pytest.mark.parametrize("name", BAD)
def test_invalid_policy_is_rejected(name: str) -> None:
    """SOS never stores a policy and then ignores a part of it."""
    assert refusal(parse_bucket_policy, BAD[name], "buk").code == "MalformedPolicy"


def test_size_limit_and_accepted_forms() -> None:
    """The limit is 20 KiB. One statement needs no list. The 2008 version has no variables."""
    big = policy_of(STATEMENT, Id="x" * POLICY_BYTES_MAX)
    assert refusal(parse_bucket_policy, big, "buk").code == "PolicyTooLarge"
    alone = json.dumps({"Statement": STATEMENT | {"Resource": "arn:aws:s3:::buk/${x}"}})
    assert parse_bucket_policy(f"\n {alone}".encode(), "buk").is_public


@pytest.mark.parametrize(
    ("condition", "is_public"),
    [
        ({}, True),
        ({"IpAddress": {"aws:SourceIp": "10.1.0.0/16"}}, False),
        ({"IpAddress": {"aws:SourceIp": ["10.1.0.0/16", "0.0.0.0/1"]}}, True),
        ({"NotIpAddress": {"aws:SourceIp": "10.1.0.0/16"}}, True),
        ({"StringEquals": {"aws:PrincipalAccount": "111111111111"}}, False),
        ({"StringLike": {"aws:PrincipalAccount": "1*"}}, True),
        ({"StringEqualsIfExists": {"aws:PrincipalAccount": "111111111111"}}, True),
        ({"StringLike": {"aws:Referer": "https://example.org/*"}}, True),
    ],
)
def test_the_meaning_of_public(condition: dict[str, Any], is_public: bool) -> None:
    """An Allow for ``*`` is public unless a condition fixes a narrow value, as on AWS."""
    data = policy_of(STATEMENT | ({"Condition": condition} if condition else {}))
    assert parse_bucket_policy(data, "buk").is_public is is_public
    denied = policy_of(STATEMENT | {"Effect": "Deny"})
    assert not parse_bucket_policy(denied, "buk").is_public


@pytest.mark.parametrize(
    ("operator", "wanted", "met_by"),
    [
        ("ForAllValues:StringEquals", ["a", "b"], ["", "a", "a b"]),
        ("ForAnyValue:StringEquals", ["a", "b"], ["a", "a b", "a c"]),
        ("ForAllValues:StringNotEquals", ["a", "b"], ["", "c"]),
        ("ForAnyValue:StringNotEquals", ["a", "b"], ["a c", "c"]),
        ("ForAnyValue:StringEqualsIfExists", ["a"], ["", "a", "a b", "a c"]),
    ],
)
def test_set_operators(operator: str, wanted: list[str], met_by: list[str]) -> None:
    """An absent key is the empty set (IAM User Guide, multivalued context keys)."""
    (condition,) = parse_conditions({operator: {"s3:RequestObjectTagKeys": wanted}})
    met = [
        keys
        for keys in ("", "a", "a b", "a c", "c")
        if condition.holds({TAG_KEYS: SEPARATOR.join(keys.split())} if keys else {})
    ]
    assert met == met_by


# --- actions --------------------------------------------------------------------------------------
@pytest.mark.parametrize("kind", REQUESTS, ids=lambda kind: kind.__name__)
def test_every_operation_needs_actions_that_policies_can_name(kind: type) -> None:
    """A policy could neither allow nor deny an operation that has no action."""
    method, target, headers, *_ = REQUESTS[kind]
    permissions = required_permissions(find_operation(method, target, headers))
    assert {permission.action for permission in permissions} <= DECIDED_ACTIONS.keys()
    authorized_per_key = ("DeleteObjects", "Transaction", "RenameObject")
    without_bucket = ("ListBuckets", "ListMirrorBuckets", "CreateBucket")
    assert permissions or kind.__name__ in (*without_bucket, *authorized_per_key)


# --- authorization --------------------------------------------------------------------------------
GET, PUT = Permission("s3:getobject", "buk", "k"), Permission("s3:putobject", "buk", "k")
LIST, SET_POLICY = Permission("s3:listbucket", "buk"), Permission("s3:putbucketpolicy", "buk")
RULES = BucketRules(
    name="buk", owner=ROOT, policy=None, ownership=Ownership.ENFORCED, block=BLOCKED, acl=""
)
WITH_ACLS = replace(RULES, ownership=Ownership.WRITER, block=OPEN)


def allowed(rules: BucketRules, *permissions: Permission, record: Any = None) -> dict[str, str]:
    """Map each caller to a string with one digit per permission, where 1 means allowed."""
    people = {"owner": ROOT, "alice": ALICE, "nobody": NOBODY}
    return {
        name: "".join(
            "01"[
                may(
                    principal_of(account, ROOT_ID),
                    rules,
                    permission,
                    {},
                    record if permission.key else None,
                )
            ]
            for permission in permissions
        )
        for name, account in people.items()
    }


def test_only_the_owner_has_access_by_default() -> None:
    """Other accounts have no access unless a policy or an ACL grants it."""
    assert allowed(RULES, GET, PUT, LIST) == {"owner": "111", "alice": "000", "nobody": "000"}


def test_a_policy_denies_the_owner_everything_but_the_policy() -> None:
    """Deny overrides Allow, but the owner can always correct the policy."""
    everything = {"Principal": "*", "Action": "s3:*", "Resource": ["arn:aws:s3:::buk*"]}
    policy = parse_bucket_policy(
        policy_of({"Effect": "Deny", **everything}, {"Effect": "Allow", **everything}), "buk"
    )
    rules = replace(RULES, policy=policy, block=OPEN)
    assert allowed(rules, GET, SET_POLICY) == {"owner": "01", "alice": "00", "nobody": "00"}


def test_a_policy_grants_to_an_account_by_each_of_its_names() -> None:
    """The names are the canonical id, the account number and the ARN."""
    number = account_number(ALICE)
    for principal in (
        {"CanonicalUser": ALICE},
        {"AWS": number},
        {"AWS": f"arn:aws:iam::{number}:root"},
    ):
        policy = parse_bucket_policy(changed(Principal=principal), "buk")
        rules = replace(RULES, policy=policy)
        assert allowed(rules, GET, PUT) == {"owner": "11", "alice": "10", "nobody": "00"}


def test_restricted_bucket_ignores_a_public_policy() -> None:
    """With RestrictPublicBuckets, a public policy grants nothing to other accounts."""
    rules = replace(RULES, policy=parse_bucket_policy(policy_of(STATEMENT), "buk"))
    assert allowed(rules, GET) == {"owner": "1", "alice": "0", "nobody": "0"}
    assert allowed(replace(rules, block=OPEN), GET) == {"owner": "1", "alice": "1", "nobody": "1"}


@pytest.mark.parametrize(
    ("acl", "alice", "nobody"),
    [
        ("", "000", "000"),
        ("public-read", "001", "001"),
        ("public-read-write", "011", "011"),
        ("authenticated-read", "001", "000"),
    ],
)
def test_acls_of_buckets(acl: str, alice: str, nobody: str) -> None:
    """READ allows listing and WRITE allows puts. Neither allows reading an object."""
    expected = {"owner": "111", "alice": alice, "nobody": nobody}
    assert allowed(replace(WITH_ACLS, acl=acl), GET, PUT, LIST) == expected
    ignored = PublicAccessBlock(False, True, False, False)
    for rules in (replace(WITH_ACLS, block=ignored), RULES):
        assert allowed(replace(rules, acl=acl), PUT, LIST)["nobody"] == "00"


def test_acls_of_objects() -> None:
    """With ACLs enabled, the writer owns the object. Even the bucket's owner needs a grant."""
    acl = Permission("s3:putobjectacl", "buk", "k")
    cases = {
        ("", ""): "11 00 00",
        ("public-read", ""): "11 10 10",
        ("private", ALICE): "00 11 00",
        ("bucket-owner-read", ALICE): "10 11 00",
        ("bucket-owner-full-control", ALICE): "11 11 00",
        ("private", ROOT_ACCOUNT): "11 00 00",
    }
    for (name, owner), expected in cases.items():
        record = replace(object_record(), acl=name, owner=AccountId(owner))
        assert " ".join(allowed(WITH_ACLS, GET, acl, record=record).values()) == expected, name
        assert allowed(RULES, GET, acl, record=record) == {
            "owner": "11",
            "alice": "00",
            "nobody": "00",
        }


def test_policy_does_not_grant_other_accounts_objects() -> None:
    """An Allow covers only the bucket owner's objects, but a Deny covers all objects."""
    theirs = replace(object_record(), acl="private", owner=ALICE)
    open_policy = parse_bucket_policy(policy_of(STATEMENT), "buk")
    closed = parse_bucket_policy(policy_of(STATEMENT | {"Effect": "Deny"}), "buk")
    read = {
        name: allowed(replace(WITH_ACLS, policy=policy), GET, record=theirs)
        for name, policy in (("open", open_policy), ("closed", closed))
    }
    assert read["open"] == {"owner": "0", "alice": "1", "nobody": "0"}
    assert set(read["closed"].values()) == {"0"}


@pytest.mark.parametrize(
    ("rules", "account", "asked", "stored"),
    [
        (RULES, ROOT, "", ""),
        (RULES, ALICE, "bucket-owner-full-control", ""),
        (RULES, ROOT, "public-read", "AccessControlListNotSupported"),
        (WITH_ACLS, ROOT, "private", ""),
        (WITH_ACLS, ROOT, "public-read", "public-read"),
        (WITH_ACLS, ALICE, "", "private"),
        (WITH_ACLS, ALICE, "bucket-owner-full-control", "bucket-owner-full-control"),
        (replace(WITH_ACLS, ownership=Ownership.PREFERRED), ALICE, "bucket-owner-full-control", ""),
        (replace(WITH_ACLS, block=BLOCKED), ROOT, "public-read", "AccessDenied"),
    ],
)
def test_stored_acl_of_a_new_object(
    rules: BucketRules, account: AccountId, asked: str, stored: str
) -> None:
    """An ACL is stored, has no effect, or is rejected. It is never silently dropped."""
    principal = principal_of(account, ROOT_ID)
    if stored[:1].isupper():
        with pytest.raises(NotAllowed) as refused:
            stored_acl(principal, rules, asked)
        assert isinstance(refused.value.answer, S3Error)
        assert refused.value.answer.code == stored
    else:
        assert stored_acl(principal, rules, asked) == stored
