"""Applies the chart's buckets, policies, users and replica count. A second run changes nothing.

Whatever the values do not mention is left as it is, except the users that this job created. After a
rollback, the users and the replica count stay, so no old password returns and no replica is lost.
"""

import asyncio
import json
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import click

from sos.admin.messages import JsonObject
from sos.base.errors import SosError
from sos.cli.credentials import request_as_root, root_secret, seal_for_node
from sos.cli.identity.client import Client, action
from sos.cli.operations.status import fetch
from sos.cli.options import admins_option
from sos.cli.quantities import SIZE_LIMIT
from sos.cluster.health.status_types import parse_status
from sos.net.address import Address
from sos.tools.transfer.s3_client import RetryPolicy, S3Client
from sos.tools.transfer.s3_replies import S3Refused
from sos.tools.transfer.s3_settings import settings_from_environment

POLL_INTERVAL_S = 2
WAIT_S_MAX = 600
POLICY_VERSION = "2012-10-17"
STATEMENT_ID = "HelmChart"
# The values of the tag that marks the users that this release has created.
CREATED, DISABLED = "created", "disabled"
DOWNLOAD = ["s3:GetObject", "s3:ListBucket"]
UPLOAD = ["s3:PutObject", "s3:AbortMultipartUpload", "s3:ListMultipartUploadParts"]
ANONYMOUS_ACTIONS = {
    "none": [],
    "download": DOWNLOAD,
    "upload": UPLOAD,
    "public": [*DOWNLOAD, *UPLOAD, "s3:DeleteObject"],
}
VERSIONING = "<VersioningConfiguration><Status>{}</Status></VersioningConfiguration>"
OBJECT_LOCK = (
    b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>"
    b"</ObjectLockConfiguration>"
)


@contextmanager
def step(subject: str) -> Iterator[None]:
    try:
        yield
    except (SosError, click.ClickException) as error:
        raise click.ClickException(f"{subject}: {error}") from error
    click.echo(f"{subject}: applied")


def wait_for_cluster(admins: Sequence[Address], members: int) -> Address:
    """Return a node that serves in a cluster of at least ``members`` members."""
    deadline_s = time.monotonic() + WAIT_S_MAX
    while time.monotonic() < deadline_s:
        for admin in admins:
            try:
                status = parse_status(fetch(admin))
            except SosError as error:
                click.echo(f"waiting: {error}")
                continue
            if status.ready and sum(row.is_listed for row in status.members) >= members:
                return admin
            click.echo(f"waiting: {admin} does not serve, or has fewer members than {members}")
        time.sleep(POLL_INTERVAL_S)
    raise click.ClickException("the cluster is not ready: read the logs of its pods")


class BucketSettings:
    """Reads and writes the settings that only the S3 API has, with the root keys."""

    def __init__(self, endpoint: str, region: str) -> None:
        variables = {
            "AWS_ACCESS_KEY_ID": os.environ["SOS_ROOT_ACCESS_KEY"],
            "AWS_SECRET_ACCESS_KEY": root_secret(None),
            "AWS_CA_BUNDLE": os.environ.get("SOS_ADMIN_CA", ""),
            "AWS_REGION": region,
        }
        self._store = settings_from_environment(endpoint, variables)
        # The Service routes to a new node only after its next readiness probe.
        self._retry = RetryPolicy(first_contact_attempts=RetryPolicy().attempts)

    def request(self, method: str, bucket: str, setting: str, body: bytes = b"") -> bytes:
        async def send() -> bytes:
            async with S3Client(self._store, self._retry) as s3:
                return (await s3.request(method, bucket, query=[(setting, "")], body=body)).body

        return asyncio.run(send())

    def read(self, bucket: str, setting: str) -> bytes | None:
        """Return None if the bucket or the setting does not exist."""
        try:
            return self.request("GET", bucket, setting)
        except S3Refused as error:
            if not error.code.startswith("NoSuch"):
                raise
            return None


def apply_bucket(admin: Address, s3: BucketSettings, bucket: JsonObject) -> None:
    name = bucket["name"]
    if s3.read(name, "location") is None:
        request_as_root(admin, None, "POST", "/buckets", {"name": name})
    found = request_as_root(admin, None, "GET", "/buckets/info", {"name": name})
    is_locked = bucket.get("objectlocking", found["has_object_lock"])
    if found["has_object_lock"] and not is_locked:
        raise click.ClickException("object lock cannot be turned off")
    was_versioned = found["versioning"] == "enabled"
    is_versioned = is_locked or bucket.get("versioning", was_versioned)
    if is_versioned != was_versioned:
        body = VERSIONING.format("Enabled" if is_versioned else "Suspended").encode()
        s3.request("PUT", name, "versioning", body)
    if is_locked and not found["has_object_lock"]:
        s3.request("PUT", name, "object-lock", OBJECT_LOCK)
    if "quota" in bucket:
        limit = None if bucket["quota"] == "none" else SIZE_LIMIT(bucket["quota"])
        request_as_root(admin, None, "POST", "/buckets/quota", {"name": name, "bytes": limit})
    if "policy" in bucket:
        allow_anonymous(s3, name, ANONYMOUS_ACTIONS[bucket["policy"]])


def allow_anonymous(s3: BucketSettings, bucket: str, actions: list[str]) -> None:
    """Replace the chart's statement in the bucket policy, and keep all others."""
    stored = s3.read(bucket, "policy")
    policy = json.loads(stored) if stored else {"Version": POLICY_VERSION, "Statement": []}
    old = policy["Statement"] if isinstance(policy["Statement"], list) else [policy["Statement"]]
    new = [statement for statement in old if statement.get("Sid") != STATEMENT_ID]
    if actions:
        s3.request("DELETE", bucket, "publicAccessBlock")
        new.append(
            {
                "Sid": STATEMENT_ID,
                "Effect": "Allow",
                "Principal": {"AWS": ["*"]},
                "Action": ["s3:GetBucketLocation", *actions],
                "Resource": [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"],
            }
        )
    if new == old:
        return
    if new:
        body = json.dumps({**policy, "Statement": new}).encode()
        s3.request("PUT", bucket, "policy", body)
    else:
        s3.request("DELETE", bucket, "policy")


def parse_conditions(entries: list[dict[str, str]]) -> JsonObject:
    """Convert the form of MinIO's chart, which gives each operator JSON without its braces."""
    condition: JsonObject = {}
    for operator, text in (pair for entry in entries for pair in entry.items()):
        try:
            pairs = json.loads(f"{{{text}}}", object_pairs_hook=tuple)
        except ValueError:
            pairs = ()
        if not pairs:
            raise click.ClickException(f'write the condition {operator} as "KEY": "VALUE", in JSON')
        for key, value in pairs:
            if key in condition.setdefault(operator, {}):
                raise click.ClickException(f"the condition {operator} has the key {key} twice")
            condition[operator][key] = value
    return condition


def apply_policy(iam: Client, policy: JsonObject, *, is_minio: bool) -> None:
    fields = {
        "effect": "Effect",
        "actions": "Action",
        "resources": "Resource",
        "conditions": "Condition",
    }
    statements = [
        {"Effect": "Allow"} | {fields[name]: value for name, value in statement.items()}
        for statement in policy["statements"]
    ]
    for statement in statements:
        is_list = isinstance(statement.get("Condition"), list)
        if is_list and (condition := parse_conditions(statement.pop("Condition"))):
            statement["Condition"] = condition
    document = json.dumps({"Version": POLICY_VERSION, "Statement": statements})
    put = "PutMinioPolicy" if is_minio else "PutPolicy"
    iam.run(put, PolicyName=policy["name"], PolicyDocument=document)


def read_tag(iam: Client, name: str, tag: str) -> str | None:
    rows = iam.rows("ListUserTags", "Tags", UserName=name)
    return next((row["Value"] for row in rows if row["Key"] == tag), None)


def status_change(name: str, tag: str, state: str) -> list[JsonObject]:
    return [
        action("SetUserStatus", UserName=name, Enabled=state != DISABLED),
        action("TagUser", UserName=name, Tags=[{"Key": tag, "Value": state}]),
    ]


def disable_unlisted(iam: Client, listed: set[str], tag: str) -> None:
    for name in (row["UserName"] for row in iam.rows("ListUsers", "Users")):
        if name in listed or read_tag(iam, name, tag) is None:
            continue
        # A user that an operator has disabled keeps its tag, so listing it again enables nothing.
        if iam.run("DescribeUser", UserName=name)["User"]["Enabled"]:
            iam.run_all(status_change(name, tag, DISABLED))
            click.echo(f"user {name}: disabled")


def apply_user(iam: Client, user: JsonObject, secret: str, tag: str) -> None:
    """Set the user's secret and attached policies in one atomic change."""
    name = user["accessKey"]
    attached = []
    similar = iam.rows("ListUsers", "Users", NamePrefix=name)
    exists = any(row["UserName"] == name for row in similar)
    if "policy" in user and exists:
        attached = iam.rows("ListAttachedUserPolicies", "AttachedPolicies", UserName=name)
    detach = [action("DetachUserPolicy", UserName=name, PolicyArn=p["PolicyArn"]) for p in attached]
    policies = user.get("policy", "").replace(",", " ").split()
    put = action("PutMinioUser", UserName=name, Policies=policies)
    put["sealed_arguments"] = {"SecretAccessKey": seal_for_node(None, secret)}
    enables = not exists or read_tag(iam, name, tag) == DISABLED
    iam.run_all([*detach, put, *(status_change(name, tag, CREATED) if enables else ())])


@click.command(help=__doc__)
@admins_option
@click.option("--endpoint", required=True)
@click.option("--values", "path", required=True, type=Path)
@click.option("--revision", required=True, type=int)
@click.option("--user-tag", "tag", required=True)
def main(admins: Sequence[Address], endpoint: str, path: Path, revision: int, tag: str) -> None:
    values = json.loads(path.read_bytes())
    if revision < int(os.environ.get("LATEST_REVISION", "0")):
        click.echo("users and blobReplicas: not rolled back; `helm upgrade` changes them")
        values |= {"users": [], "disableUnlistedUsers": False, "blobReplicas": None}
    replicas = values["blobReplicas"]
    admin = wait_for_cluster(admins, replicas if isinstance(replicas, int) else 1)
    iam = Client(admin, data=None, account="root", as_json=False)
    # This comes first, so that a mistake in another value does not prolong anyone's access.
    if values.get("disableUnlistedUsers"):
        with step("disableUnlistedUsers"):
            disable_unlisted(iam, {user["accessKey"] for user in values["users"]}, tag)
    if replicas:
        with step("blobReplicas"):
            body = {"replicas": replicas, "confirm": True}
            request_as_root(admin, None, "POST", "/cluster/replicas", body)
    s3 = BucketSettings(endpoint, values["region"])
    for bucket in values["buckets"]:
        with step(f"bucket {bucket['name']}"):
            apply_bucket(admin, s3, bucket)
    for policy in values["policies"]:
        with step(f"policy {policy['name']}"):
            apply_policy(iam, policy, is_minio=values["minioMode"])
    for index, user in enumerate(values["users"]):
        with step(f"user {user['accessKey']}"):
            secret = user.get("secretKey") or os.environ[f"USER_SECRET_{index}"].rstrip("\r\n")
            if not secret:
                raise click.ClickException("the key in existingSecret is empty")
            apply_user(iam, user, secret, tag)


if __name__ == "__main__":
    main()
