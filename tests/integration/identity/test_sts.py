"""Sessions that begin with an access key: who gets one, what it may do, and when it ends."""

import secrets
import time
from functools import partial

import pytest

from sos.client import Client, Put
from tests.compat.clients.scenarios import table_policies
from tests.support.cluster.identity import (
    allow,
    aws_client,
    create_role,
    create_user,
    policy,
    trust,
)
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import error_code, run, run_json

MADE_UP_ARN = "arn:aws:iam::123456789012:role/dummy"
DENY_ALL = {"Effect": "Deny", "Action": "*", "Resource": "*"}


def assume(sts, arn=None, **arguments):
    if arn is not None:
        arguments["RoleArn"] = arn
    return sts.assume_role(**{"RoleSessionName": "job", **arguments})["Credentials"]


def refused(sts, arn=None, **arguments):
    return error_code(partial(assume, sts, arn), **arguments)


def standalone_key(node, *flags):
    pair = run_json(node, "key", "create", *flags)
    return {"AccessKeyId": pair["access_key"], "SecretAccessKey": pair["secret_key"]}


def assert_reads_only(client, bucket):
    assert client.get_object(Bucket=bucket, Key="a")["Body"].read() == b"a"
    assert error_code(client.put_object, Bucket=bucket, Key="b") == "AccessDenied"


@pytest.fixture
def bucket(s3, name):
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="a", Body=b"a")
    return name


@pytest.fixture(scope="module")
def root_arn(sts):
    return sts.get_caller_identity()["Arn"]


def test_role_session_has_the_rights_of_the_role_until_it_is_deleted(iam, connect, name, bucket):
    user, key = create_user(iam, name, allow("s3:PutObject"))
    role = create_role(iam, name, trust({"AWS": user}), allow("s3:GetObject"))
    own = connect("sts", key, region="eu-north-1")
    assert own.get_caller_identity()["Arn"] == user

    session = own.assume_role(RoleArn=role, RoleSessionName="job")

    assert_reads_only(connect("s3", session["Credentials"]), bucket)
    as_role = connect("sts", session["Credentials"])
    me = as_role.get_caller_identity()
    assert me["Arn"] == f"arn:aws:sts::{me['Account']}:assumed-role/{name}/job"
    assert session["AssumedRoleUser"] == {"Arn": me["Arn"], "AssumedRoleId": me["UserId"]}
    iam.delete_role_policy(RoleName=name, PolicyName="own")
    iam.delete_role(RoleName=name)
    create_role(iam, name, trust({"AWS": user}))
    assert error_code(as_role.get_caller_identity) == "InvalidClientTokenId"


def test_role_that_trusts_the_account_needs_a_permission(iam, connect, name, root_arn):
    role = create_role(iam, name, trust({"AWS": root_arn}))
    own = connect("sts", create_user(iam, name)[1])
    grant = partial(iam.put_user_policy, UserName=name)
    assert refused(own, role) == "AccessDenied"
    grant(PolicyName="allow", PolicyDocument=policy(allow("sts:AssumeRole")))
    assert assume(own, role)
    grant(PolicyName="deny", PolicyDocument=policy(DENY_ALL | {"Resource": role}))
    for spelling in (role, role.replace(name, name.upper()), role.replace("/", "/path/")):
        assert refused(own, spelling) == "AccessDenied"
    assert assume(own)
    grant(PolicyName="deny", PolicyDocument=policy(DENY_ALL))
    assert refused(own) == "AccessDenied"


def test_role_of_another_account_acts_in_that_account(
    node, sts, connect, bucket, root_arn, tmp_path
):
    name = bucket
    run_json(node, "account", "create", name)
    number = connect("sts", standalone_key(node, "--account", name)).get_caller_identity()[
        "Account"
    ]
    (tmp_path / "trust").write_text(trust({"AWS": root_arn}))
    flags = ("--account", name, "--trust", str(tmp_path / "trust"), "--policy", "read-write")
    run_json(node, "role", "create", name, *flags)

    guest = connect("s3", assume(sts, f"arn:aws:iam::{number}:role/{name}"))

    guest.create_bucket(Bucket=f"{name}-own")
    assert [each["Name"] for each in guest.list_buckets()["Buckets"]] == [f"{name}-own"]
    assert error_code(guest.get_object, Bucket=bucket, Key="a") == "AccessDenied"


def test_external_id_and_duration_are_checked(iam, sts, name, root_arn):
    condition = {"StringEquals": {"sts:ExternalId": "tenant-1"}}
    role = create_role(iam, name, trust({"AWS": root_arn}, Condition=condition))
    assert refused(sts, role) == refused(sts, role, ExternalId="tenant-2") == "AccessDenied"
    assert refused(sts, role, ExternalId="tenant-1", DurationSeconds=3601) == "ValidationError"
    before = int(time.time())
    session = assume(sts, role, ExternalId="tenant-1", DurationSeconds=900)
    assert before <= session["Expiration"].timestamp() - 900 <= time.time()


def test_tags_give_rights_only_if_a_trust_policy_allows_them(iam, connect, name, bucket):
    by_tag = allow("s3:GetObject", Condition={"StringEquals": {"aws:PrincipalTag/team": "x"}})
    user, key = create_user(iam, name, by_tag)
    role = create_role(iam, name, trust({"AWS": user}), by_tag)
    own = connect("sts", key)
    tags = [{"Key": "Team", "Value": "x"}, {"Key": "polaris:table", "Value": ""}]
    tagged = {"Tags": tags, "TransitiveTagKeys": ["polaris:table"]}

    without_role = connect("s3", assume(own, **tagged))
    assert error_code(without_role.get_object, Bucket=bucket, Key="a") == "AccessDenied"
    assert refused(own, role, **tagged) == "AccessDenied"
    tagging = trust({"AWS": user}, ["sts:AssumeRole", "sts:TagSession"])
    iam.update_assume_role_policy(RoleName=name, PolicyDocument=tagging)
    assert_reads_only(connect("s3", assume(own, role, **tagged)), bucket)


@pytest.mark.parametrize("shape", [table_policies.lakekeeper, table_policies.polaris])
def test_credentials_for_one_table(sts, connect, bucket, shape):
    scoped = connect("s3", assume(sts, Policy=shape(bucket, "ns/t*$"), ExternalId="catalog"))
    file = {"Bucket": bucket, "Key": "ns/t*$/data/0"}
    assert error_code(scoped.head_object, **file) == "404"
    scoped.put_object(**file)
    assert scoped.list_objects_v2(Bucket=bucket, Prefix="ns/t*$/")["KeyCount"] == 1
    scoped.get_bucket_location(Bucket=bucket)
    scoped.delete_object(**file)
    assert error_code(scoped.put_object, Bucket=bucket, Key="ns/two$/data/0") == "AccessDenied"
    assert error_code(scoped.list_objects_v2, Bucket=bucket, Prefix="ns/") == "AccessDenied"


def test_managed_policies_narrow_a_session(iam, sts, connect, name, bucket):
    own = iam.create_policy(PolicyName=name, PolicyDocument=policy(allow("s3:GetObject")))
    for arn in (own["Policy"]["Arn"], "arn:aws:iam::aws:policy/read-only"):
        assert_reads_only(connect("s3", assume(sts, PolicyArns=[{"arn": arn}])), bucket)
    foreign = [{"arn": f"arn:aws:iam::123456789012:policy/{name}"}]
    assert refused(sts, PolicyArns=foreign) == "MalformedPolicyDocument"


def test_standalone_key_keeps_its_limits(node, iam, connect, name, bucket, root_arn):
    key = standalone_key(node, "--access", "read", "--expires", "30m")
    own = connect("sts", key)
    assert refused(own, create_role(iam, name, trust({"AWS": root_arn}))) == "AccessDenied"
    for session in (assume(own, Policy=policy(allow("*"))), own.get_session_token()["Credentials"]):
        assert session["Expiration"].timestamp() <= time.time() + 1800
        assert_reads_only(connect("s3", session), bucket)
    assert run(node, "key", "delete", key["AccessKeyId"]).exit_code == 0
    assert refused(own) == refused(connect("sts", session)) == "InvalidClientTokenId"


def test_session_cannot_extend_its_life_or_rights(iam, sts, connect, name, bucket, root_arn):
    role = create_role(iam, name, trust({"AWS": root_arn}), allow(["s3:GetObject", "sts:*"]))
    first = assume(sts, role, DurationSeconds=900)
    own = connect("sts", first)
    assert error_code(own.get_session_token) == refused(own, role) == "AccessDenied"

    second = assume(own, DurationSeconds=7200, Policy=policy(allow("*")))

    assert second["Expiration"] == first["Expiration"]
    assert_reads_only(connect("s3", second), bucket)
    assert refused(connect("sts", second)) == "AccessDenied"


def test_issuing_is_logged_but_not_replicated(shared_cluster, node, sts):
    assume(sts)  # This may create the seal.
    before = node.status()["applied_index"]
    sessions = [assume(sts) for _ in range(30)]
    assert node.status()["applied_index"] - before < 15  # Background tasks write a few entries.
    last = sessions[-1]
    shared_cluster.wait(lambda: last["AccessKeyId"] in node.log_path.read_text(), "the log line")
    log = node.log_path.read_text()
    assert last["SecretAccessKey"] not in log
    assert last["SessionToken"] not in log


def test_python_client_uses_a_session(sts, s3, connect, bucket):
    client = Client(connect("s3", sts.get_session_token()["Credentials"]))
    client.transaction(bucket, [Put("b", b"b")])
    assert s3.get_object(Bucket=bucket, Key="b")["Body"].read() == b"b"


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        ({"RoleArn": MADE_UP_ARN}, "AccessDenied"),
        ({"RoleArn": ""}, "AccessDenied"),
        ({"RoleArn": "arn:aws:iam:::role/" + "é" * 2000}, "AccessDenied"),
        ({"RoleSessionName": "a/b"}, "ValidationError"),
        ({"RoleSessionName": "ab\n"}, "ValidationError"),
        ({"DurationSeconds": 899}, "ValidationError"),
        ({"DurationSeconds": 10**30}, "ValidationError"),
        ({"SerialNumber": "123456789"}, "ValidationError"),
        ({"TransitiveTagKeys": ["a"]}, "ValidationError"),
        ({"Tags": [{"Key": "a", "Value": "1"}, {"Key": "A", "Value": "2"}]}, "ValidationError"),
        ({"Tags": [{"Key": "a", "Value": "1\x002"}]}, "ValidationError"),
        ({"Policy": ""}, "MalformedPolicyDocument"),
        ({"Policy": "[" * 10_000}, "MalformedPolicyDocument"),
        ({"Policy": policy(allow("*", Principal="*"))}, "MalformedPolicyDocument"),
        ({"Policy": policy(allow("*", Sid=secrets.token_hex(4000)))}, "PackedPolicyTooLarge"),
        ({"Policy": policy(allow("*", Sid="a" * 30_000))}, "PackedPolicyTooLarge"),
    ],
)
def test_bad_arguments_are_refused(sts, arguments, code):
    assert refused(sts, **arguments) == code


def test_minio_mode_without_the_iam_api(tmp_path):
    flags = ("--s3-compat", "minio", "--s3-iam-api", "false", "--s3-any-region", "false")
    with Cluster(tmp_path, count=1, flags=flags) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        sts, s3 = aws_client(node, "sts", region="eu-west-1"), aws_client(node, "s3")
        s3.create_bucket(Bucket="lake")
        s3.put_object(Bucket="lake", Key="a", Body=b"a")
        assert error_code(aws_client(node, "iam").list_users) == "AccessDenied"

        for arn in (MADE_UP_ARN, "arn:xxx:xxx:xxx:xxxx"):
            session = assume(sts, arn, Policy=policy(allow("s3:GetObject")))
            assert_reads_only(aws_client(node, "s3", session), "lake")

        root = sts.get_caller_identity()["Arn"]
        (tmp_path / "trust").write_text(trust({"AWS": root}))
        run_json(node, "role", "create", "real", "--trust", str(tmp_path / "trust"))
        run_json(node, "role", "disable", "real")
        assert refused(sts, root.replace(":root", ":role/real")) == "AccessDenied"
