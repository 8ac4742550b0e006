"""What holds for every combination of identity, session and bucket policies and ACLs."""

from copy import replace
from itertools import product

from hypothesis import given
from hypothesis import strategies as st

from sos.catalog.schema.model import NOBODY
from sos.s3.access.actions import Permission
from sos.s3.access.decisions import Grant
from sos.s3.access.permissions import find_grant, may
from sos.s3.access.policy.model import PolicyKind
from sos.s3.access.policy.text import normalize_policy
from sos.s3.access.principals.principal import principal_of
from tests.support.samples.policies import ANN, HOME, OTHER, S3, document, parsed, rules, user
from tests.support.samples.policy_model import naive

PERMISSIONS = [
    Permission("s3:listbucket", "buk"),
    Permission("s3:putbucketpolicy", "buk"),
    *(Permission(f"s3:{verb}object", "buk", key) for verb in ("get", "put") for key in "ab"),
]
STATEMENTS = [
    {"Effect": effect, **action, **resource}
    for effect in ("Allow", "Allow", "Deny")
    for action in ({"Action": "*"}, {"Action": "s3:Put*"}, {"NotAction": "s3:Put*"})
    for resource in (
        {"Resource": f"{S3}buk*"},
        {"Resource": f"{S3}buk/a"},
        {"NotResource": f"{S3}buk/a"},
    )
]
ACCOUNTS = ["*", {"CanonicalUser": HOME.account}, {"CanonicalUser": OTHER.account}]


def bucket_policies(principals):
    choices = product(STATEMENTS, ("Principal", "NotPrincipal"), principals)
    return st.lists(
        st.sampled_from([row | {field: who} for row, field, who in choices]), max_size=3
    )


policies = st.lists(st.sampled_from(STATEMENTS), min_size=1, max_size=3)
owners = st.sampled_from([HOME, OTHER])
acls = st.sampled_from(["", "private", "public-read"])
shared = bucket_policies([*ACCOUNTS, {"AWS": ANN}])


def effect(rows, permission, caller=None):
    rows = [row if "NotPrincipal" in row else {"Principal": "*", **row} for row in rows]
    path = f"buk/{permission.key}".rstrip("/")
    return naive({"Statement": rows}, caller, permission.action, path, {})


@given(policies, policies, shared, owners, acls)
def test_session_has_exactly_the_rights_of_both_parent_and_policy(own, session, rows, owner, acl):
    bucket, policy = rules(*rows, owner=owner, acl=acl), parsed(*session, kind=PolicyKind.SESSION)
    for parent, permission in product(
        (HOME, user(), user(*own), HOME.narrowed(parsed(*own))), PERMISSIONS
    ):
        expected = may(parent, bucket, permission, {}) and effect(session, permission) == "Allow"
        assert may(parent.narrowed(policy), bucket, permission, {}) is expected


@given(policies, st.sampled_from(STATEMENTS), shared, owners, acls)
def test_deny_wins_wherever_it_stands(own, statement, rows, owner, acl):
    denial = statement | {"Effect": "Deny"}
    bucket = rules(*rows, owner=owner, acl=acl)
    cases = [(user(*own, denial), bucket), (user(*own).narrowed(parsed(*own, denial)), bucket)]
    for name in ("*", ANN, HOME.number):
        named = denial | {"Principal": {"AWS": name}}
        cases.append((user(*own), rules(*rows, named, owner=owner, acl=acl)))
    for case, permission in product(cases, PERMISSIONS):
        assert not (effect([denial], permission) and may(*case, permission, {}))


@given(bucket_policies(ACCOUNTS), acls, st.booleans())
def test_keys_without_a_user_follow_ownership_policy_and_acl_alone(rows, acl, restricts):
    bucket = rules(*rows, acl=acl)
    bucket = replace(bucket, block=replace(bucket.block, restrict=restricts))
    if rows:
        assert normalize_policy(document(*rows), "buk", minio_compat=False) == document(*rows)
    for caller, permission in product((HOME, OTHER, principal_of(NOBODY, "")), PERMISSIONS):
        found = effect(rows, permission, caller.account if caller.names else None)
        if permission.action == "s3:putbucketpolicy":
            expected = Grant.OWNER if caller is HOME else None
        elif found == "Deny":
            expected = None
        elif caller is HOME:
            expected = Grant.OWNER
        elif found == "Allow" and not (restricts and bucket.policy.is_public):
            expected = Grant.POLICY
        else:
            expected = Grant.ACL if acl == "public-read" and not permission.key else None
        assert find_grant(caller, bucket, permission, {}) is expected
