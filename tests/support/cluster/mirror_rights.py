"""Users, keys and policies for tests that compare the rights at a mirror's source and target."""

import json
import re

import pytest

from tests.support.cluster.identity import allow, aws_client, policy
from tests.support.cluster.mirror_commands import put
from tests.support.cluster.mirrors import two_sites
from tests.support.cluster.operator import run_json, s3_client, succeed
from tests.support.s3.bucket_settings import put_policy, statement

BUCKET = "data"
SECRET = "the-secret-of-both-sites"
OPEN = ("identities", "more_open")
NOTE = ("uncompared_rights", "other")
WRITE = ("--bucket", BUCKET, "--access", "write")
READ = ("--bucket", BUCKET, "--access", "read")
OUTDATED = ("outdated_rights", "other")
DRY_RUN = ("promote", BUCKET, "--dry-run", "--strict", "--timeout", "1s")


class User:
    """A user with a key, who may read ``bucket``."""

    def __init__(self, cluster, name, bucket="another"):
        node = cluster.nodes[0]
        file = node.data.parent / "policy.json"
        allowed = {"Effect": "Allow", "Action": "s3:*", "Resource": f"arn:aws:s3:::{bucket}/*"}
        file.write_text(json.dumps({"Version": "2012-10-17", "Statement": [allowed]}))
        made = run_json(node, "user", "create", name, "--policy-file", str(file))
        self.key = made["access_key"], made["secret_key"]
        self.arn = {one["UserName"]: one["Arn"] for one in run_json(node, "user", "list")}[name]
        self.s3 = s3_client(node, *self.key)

    def reads(self, bucket):
        return reads(self.s3, bucket)


def reads(s3, bucket):
    try:
        return s3.get_object(Bucket=bucket, Key="key")["Body"].read() == b"x"
    except s3.exceptions.ClientError as error:
        if error.response["Error"]["Code"] != "AccessDenied":
            raise
        return False


@pytest.fixture
def sites(tmp_path):
    with two_sites(tmp_path) as started:
        started.source_s3.create_bucket(Bucket=BUCKET)
        put(started, BUCKET, "key")
        yield started


def import_key(node, access_key, *words):
    file = node.data.parent / "secret"
    file.write_text(SECRET)
    succeed(node, *words, "--access-key", access_key, "--secret-key-file", str(file))


def create_writer(node, name):
    iam = aws_client(node, "iam")
    iam.create_user(UserName=name)
    succeed(node, "user", "set-access", name, *WRITE)
    import_key(node, f"KEYOF{name.upper()}", "user", "key", "create", name)


def create_with(node, name, *statements):
    iam = aws_client(node, "iam")
    iam.create_user(UserName=name)
    iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=policy(*statements))
    import_key(node, f"KEYOF{name.upper()}", "user", "key", "create", name)


def put_restricted_public_policy(s3):
    """Let everyone read, and limit that grant to the owner's account with RestrictPublicBuckets."""
    block = {"RestrictPublicBuckets": True}
    s3.put_public_access_block(Bucket=BUCKET, PublicAccessBlockConfiguration=block)
    put_policy(s3, BUCKET, statement("Allow"))


def account_arn(node):
    return "arn:aws:iam::" + aws_client(node, "sts").get_caller_identity()["Account"]


def named(text):
    return set(re.findall(r"The (?:user|role|key) (\S+)", text))


def sids(s3):
    stored = json.loads(s3.get_bucket_policy(Bucket=BUCKET)["Policy"])
    return sorted(row["Sid"] for row in stored["Statement"])


def deny_agent(name):
    return statement("Deny", Sid=name, Condition={"StringEquals": {"aws:UserAgent": name}})


def deny_with_slash(node, name):
    """Create a writer with a Deny on `/private/`, and return its client."""
    create_writer(node, name)
    document = policy(allow("s3:*", f"arn:aws:s3:::{BUCKET}//private/*", Effect="Deny"))
    aws_client(node, "iam").put_user_policy(UserName=name, PolicyName="p", PolicyDocument=document)
    return s3_client(node, f"KEYOF{name.upper()}", SECRET)
