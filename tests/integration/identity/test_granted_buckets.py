"""A caller without s3:ListAllMyBuckets sees the buckets that were granted by name."""

import pytest

from tests.support.cluster.identity import credentials, policy
from tests.support.cluster.operator import error_code
from tests.support.cluster.reported_rights import statement
from tests.support.console_client import ConsoleClient


@pytest.fixture
def buckets(s3, name):
    names = [f"{name}-{letter}" for letter in "abcd"]
    for bucket in names:
        s3.create_bucket(Bucket=bucket)
    return names


def listed(client, **parameters):
    return [bucket["Name"] for bucket in client.list_buckets(**parameters)["Buckets"]]


def test_user_sees_the_buckets_that_policies_name(sos, s3, node, connect, name, buckets):
    first, second, third, _ = buckets
    pair = sos(f"user create {name} --bucket {first} --bucket {name}-absent --access write --json")
    sos(f"user add-access {name} --bucket {second} --prefix in/ --access read")
    user = {"AWS": sos(f"user show {name} --json")["User"]["Arn"]}
    s3.put_bucket_policy(
        Bucket=third, Policy=policy(statement("s3:ListBucket", third, Principal=user))
    )
    client = connect("s3", credentials(pair))
    granted = [first, second, third]

    assert listed(client) == granted
    assert listed(client, Prefix=second) == [second]
    assert listed(client, Prefix="other") == []
    assert listed(client, BucketRegion="us-east-1") == granted
    pages = client.get_paginator("list_buckets").paginate(PaginationConfig={"PageSize": 2})
    assert [len(page["Buckets"]) for page in pages] == [2, 1]
    shown = ConsoleClient(node).sign_in(**pair).api("GET", "buckets").json
    assert ([row["name"] for row in shown["buckets"]], shown["may_list"]) == (granted, False)
    explanation = sos(f"policy explain {name} s3:ListAllMyBuckets", code=1)
    assert f"ListBuckets still succeeds, and shows only {', '.join(granted)}\n" in explanation

    deny = statement("s3:ListBucket", first, effect="Deny", Principal="*")
    s3.put_bucket_policy(Bucket=first, Policy=policy(deny))
    assert listed(client) == [second, third]


@pytest.mark.parametrize("case", ["deny", "wildcard", "objects only", "other account"])
def test_explicit_deny_or_no_grant_is_refused(sos, connect, name, buckets, case):
    grant = statement("s3:*", buckets[0])
    statements = {
        "deny": [grant, statement("s3:ListAllMyBuckets", effect="Deny")],
        "wildcard": [statement("s3:*", f"{name}-*")],
        "objects only": [statement("s3:PutObject", f"{buckets[0]}/*")],
        "other account": [grant],
    }[case]
    account = ""
    if case == "other account":
        sos(f"account create {name}")
        account = f"--account {name}"
    pair = sos(f"user create {name} {account} --policy-file - --json", stdin=policy(*statements))

    assert error_code(connect("s3", credentials(pair)).list_buckets) == "AccessDenied"
    explanation = sos(f"policy explain {name} s3:ListAllMyBuckets {account}", code=1)
    assert "still succeeds" not in explanation


def test_session_policy_and_key_limit_narrow_the_list(sos, iam, sts, connect, name, buckets):
    first, second, third, _ = buckets
    pair = sos(f"user create {name} --bucket {first} --bucket {second} --access read --json")
    account = {"AWS": sts.get_caller_identity()["Account"]}
    trust = policy({"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": account})
    role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust)["Role"]["Arn"]
    grant = policy(statement("s3:ListBucket", first, second))
    iam.put_role_policy(RoleName=name, PolicyName="list", PolicyDocument=grant)

    def session(*names):
        narrowing = policy(statement("s3:*", *names))
        reply = sts.assume_role(RoleArn=role, RoleSessionName="narrow", Policy=narrowing)
        return connect("s3", reply["Credentials"])

    assert listed(session(second, third)) == [second]
    assert error_code(session(third).list_buckets) == "AccessDenied"
    sos(f"key limit {pair['access_key']} --bucket {first}")
    assert listed(connect("s3", credentials(pair))) == [first]
