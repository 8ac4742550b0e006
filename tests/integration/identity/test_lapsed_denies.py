"""The commands name a Deny that matches nobody any more, and their advice restores it."""

import json
import re

import pytest

from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.identity import credentials, policy
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import error_code
from tests.support.s3.bucket_settings import put_policy, statement
from tests.support.s3.minio_admin import SECRET, root_of, status

LAPSED = "matches nobody"
ADVICE = re.compile(
    r"get-bucket-policy --bucket (\S+)`, (?:replace (\S+) with (\S+)|remove (\S+)),"
)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Doctor examines every bucket, so the node is not shared."""
    flags = ["--s3-compat", "minio"]
    with Cluster(tmp_path_factory.mktemp("lapsed"), count=1, flags=flags) as cluster:
        with FORK_SERVERS.used():
            cluster.start()
        cluster.wait_in_sync()  # Until then, doctor reports that the node is not.
        yield cluster.nodes[0]


@pytest.fixture
def bucket(s3, name):
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="a")
    yield name
    s3.delete_bucket_policy(Bucket=name)


def follow(s3, printed):
    bucket, old, new, removed = ADVICE.search(printed).groups()
    text = s3.get_bucket_policy(Bucket=bucket)["Policy"]
    assert (old or removed) in text
    rows = json.loads(text.replace(old, new) if old else text)["Statement"]
    kept = [row for row in rows if not removed or removed not in json.dumps(row)]
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(*kept))


def reports(sos, bucket, *, is_lapsed):
    found = sos(f"bucket show {bucket}"), sos("doctor --strict", code=int(is_lapsed))
    assert [LAPSED in " ".join(text.split()) for text in found] == [is_lapsed] * 2
    return [" ".join(text.split()) for text in found]


def test_recreated_user_is_named_until_the_advice_is_followed(sos, s3, connect, bucket, name):
    create = f"user create {name} --bucket {bucket} --access read"
    assert LAPSED not in sos(create)
    arn = sos(f"user show {name} --json")["User"]["Arn"]
    put_policy(s3, bucket, statement("Deny", arn, Sid="NoReads"))
    reports(sos, bucket, is_lapsed=False)

    deleted = sos(f"user delete {name} --force --yes")
    assert f"bucket {bucket} has a Deny in statement 'NoReads' that {LAPSED}: {arn} was" in deleted
    reports(sos, bucket, is_lapsed=True)
    assert LAPSED not in sos(f"user create {name}-other")

    created = sos(create)
    assert f"the new user {name} is exempt" in created
    user = connect("s3", credentials(sos(f"user key create {name} --json")))
    assert user.get_object(Bucket=bucket, Key="a")["Body"].read() == b""
    assert all(ADVICE.search(created)[0] in text for text in reports(sos, bucket, is_lapsed=True))
    follow(s3, created)
    assert error_code(user.get_object, Bucket=bucket, Key="a") == "AccessDenied"
    reports(sos, bucket, is_lapsed=False)


def test_deleted_role_is_named_by_its_id_in_a_condition(sos, s3, bucket, name, tmp_path):
    trust = {"Effect": "Allow", "Action": "sts:AssumeRole"}
    account = sos(f"user create {name} --no-key --json")["User"]["Arn"].split(":")[4]
    (tmp_path / "trust").write_text(policy(trust | {"Principal": {"AWS": account}}))
    role = sos(f"role create {name} --trust trust --json")["Role"]
    by_id = statement("Deny", Condition={"StringLike": {"aws:userid": f"{role['RoleId']}:*"}})
    by_name = statement("Deny", Condition={"ArnEquals": {"aws:PrincipalArn": role["Arn"]}})
    put_policy(s3, bucket, by_id, by_name)
    deleted = sos(f"role delete {name} --yes")
    assert deleted.count(LAPSED) == 1  # A condition on the name also holds for a later role.
    follow(s3, deleted)
    reports(sos, bucket, is_lapsed=False)


def test_unknown_account_is_named_and_a_grant_to_a_deleted_user_is_not(sos, s3, bucket, name):
    arn = sos(f"user create {name} --no-key --json")["User"]["Arn"]
    foreign = {"StringEquals": {"aws:PrincipalAccount": "123456789012"}}
    put_policy(s3, bucket, statement("Allow", arn), statement("Deny", Condition=foreign))
    assert LAPSED not in sos(f"user delete {name} --yes")
    for text in reports(sos, bucket, is_lapsed=True):
        assert "statement 2 that matches nobody: 123456789012 does not exist" in text


@pytest.mark.parametrize("api", ["IAM", "MinIO"])
def test_user_that_another_api_recreates_is_named(sos, node, s3, iam, bucket, name, api):
    arn = iam.create_user(UserName=name)["User"]["Arn"]
    put_policy(s3, bucket, statement("Deny", arn))
    if api == "IAM":
        iam.delete_user(UserName=name)
        iam.create_user(UserName=name, Path="/moved/")
    else:
        assert status(root_of(node), f"DELETE remove-user?accessKey={name}") == 200
        assert status(root_of(node), f"PUT add-user?accessKey={name}", {"secretKey": SECRET}) == 200
    follow(s3, reports(sos, bucket, is_lapsed=True)[1])
    reports(sos, bucket, is_lapsed=False)
    assert "of the bucket policy" in sos(f"policy explain {name} s3:GetObject {bucket}/a", code=1)


def test_bucket_is_hidden_from_an_administrator_of_identities(sos, s3, bucket, name, monkeypatch):
    arn = sos(f"user create victim-{name[2:]} --no-key --json")["User"]["Arn"]
    put_policy(s3, bucket, statement("Deny", arn))
    allowed = policy({"Effect": "Allow", "Action": "sos:AdminIdentities", "Resource": "*"})
    pair = sos(f"user create {name} --policy-file - --json", stdin=allowed)
    monkeypatch.delenv("SOS_ROOT_SECRET_KEY")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", pair["access_key"])
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", pair["secret_key"])
    printed = sos(f"user delete victim-{name[2:]} --yes")
    assert LAPSED in printed
    assert bucket not in printed
