"""`sos helm provision`: applies the chart's buckets, policies, users and replica count."""

import json
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from copy import replace
from typing import Final

import click
import msgspec

from sos.admin.messages import ROOT_ACCOUNT, JsonObject
from sos.admin.operations.buckets import (
    CREATE_BUCKET,
    DESCRIBE_BUCKET,
    SET_QUOTA,
    ExistingBucket,
    NewBucket,
    NewQuota,
)
from sos.admin.operations.members import SET_REPLICAS, NewReplicas
from sos.base.errors import SosError
from sos.cli.buckets.retention import set_versioning
from sos.cli.buckets.snapshot_api import SnapshotApi, connect
from sos.cli.credentials import from_environment, root_secret, seal_for_node
from sos.cli.helm.values import POLICY_VERSION, Bucket, User, Values
from sos.cli.identity.client import Client, action
from sos.cli.operations.status import fetch
from sos.cli.options import TRIMMED, CommandFailed, fail
from sos.cli.quantities import COUNT_LIMIT, SIZE_LIMIT
from sos.cli.replies import ask
from sos.cli.target.flags import admins_option
from sos.cli.text import TEXT_FILE, read_text
from sos.net.address import Address
from sos.shared.xml_text import document, element
from sos.status.status_types import parse_status
from sos.tools.transfer.s3_client import RetryPolicy
from sos.tools.transfer.s3_replies import S3Refused
from sos.tools.transfer.s3_settings import S3Settings, settings_from_environment

_POLL_INTERVAL_S: Final = 2
_WAIT_S_MAX: Final = 600
# The Service routes to a new node only after its next readiness probe.
_RETRY: Final = RetryPolicy(first_contact_attempts=RetryPolicy().attempts)
_STATEMENT_ID: Final = "HelmChart"
# The values of the tag that marks the users that this release has created.
_CREATED: Final = "created"
_DISABLED: Final = "disabled"
_DOWNLOAD: Final = ("s3:GetObject", "s3:ListBucket")
_UPLOAD: Final = ("s3:PutObject", "s3:AbortMultipartUpload", "s3:ListMultipartUploadParts")
_ANONYMOUS_ACTIONS: Final = {
    "none": (),
    "download": _DOWNLOAD,
    "upload": _UPLOAD,
    "public": (*_DOWNLOAD, *_UPLOAD, "s3:DeleteObject"),
}


@click.command()
@admins_option
@click.option(
    "--values",
    "path",
    metavar="FILE",
    type=TEXT_FILE,
    required=True,
    help="The chart's values, as JSON.",
)
@click.option("--s3-url", metavar="URL", type=TRIMMED, required=True, help="The S3 endpoint.")
@click.option("--revision", type=COUNT_LIMIT, required=True, help="Helm's revision of the values.")
@click.option(
    "--latest-revision",
    type=COUNT_LIMIT,
    envvar="LATEST_REVISION",
    help="The revision of the last upgrade. [default: LATEST_REVISION]",
)
@click.option(
    "--user-tag",
    "tag",
    type=TRIMMED,
    required=True,
    help="The tag that marks the users that this release has created.",
)
def provision(
    admins: Sequence[Address],
    path: str,
    s3_url: str,
    revision: int,
    latest_revision: int | None,
    tag: str,
) -> None:
    """Apply the chart's buckets, policies, users and replica count.

    A second run changes nothing. Whatever the values do not mention stays, except the users that
    this command created. After a rollback, the users and the replica count stay too, so no old
    password returns and no replica is lost.

    The command needs both root keys in the environment.
    """
    try:
        values = msgspec.json.decode(read_text("--values", path), type=Values)
    except msgspec.DecodeError as error:
        fail(f"--values {path}: {error}", 2)
    settings = _root_settings(s3_url, values.region)
    if revision < (latest_revision or 0):
        click.echo("users and blobReplicas: not rolled back; `helm upgrade` changes them")
        values = replace(values, users=(), disable_unlisted_users=False, blob_replicas="")
    replicas = values.blob_replicas
    admin = _wait_for_cluster(admins, replicas if isinstance(replicas, int) else 1)
    iam = Client(admin=admin, data=None, account=ROOT_ACCOUNT, as_json=False)
    # This comes first, so that a mistake in another value does not prolong anyone's access.
    if values.disable_unlisted_users:
        with _step("disableUnlistedUsers"):
            _disable_unlisted(iam, {user.access_key for user in values.users}, tag)
    if replicas != "":
        with _step("blobReplicas"):
            ask(admin, None, SET_REPLICAS, NewReplicas(replicas, confirm=True))
    for bucket in values.buckets:
        with _step(f"bucket {bucket.name}"), connect(settings, bucket.name, _RETRY) as api:
            _apply_bucket(admin, api, bucket)
    for policy in values.policies:
        with _step(f"policy {policy.name}"):
            put = "PutMinioPolicy" if values.minio_mode else "PutPolicy"
            iam.run(put, PolicyName=policy.name, PolicyDocument=policy.document())
    for index, user in enumerate(values.users):
        with _step(f"user {user.access_key}"):
            secret = user.secret_key or os.environ.get(f"USER_SECRET_{index}", "").rstrip("\r\n")
            if not secret:
                fail("the key in existingSecret is empty")
            _apply_user(iam, user, secret, tag)


@contextmanager
def _step(subject: str) -> Iterator[None]:
    try:
        yield
    except (SosError, click.ClickException) as error:
        fail(f"{subject}: {error}")
    click.echo(f"{subject}: applied")


def _root_settings(url: str, region: str) -> S3Settings:
    if not (access_key := from_environment("SOS_ROOT_ACCESS_KEY")):
        fail("the root access key is needed: export SOS_ROOT_ACCESS_KEY", 2)
    variables = {
        "AWS_ACCESS_KEY_ID": access_key,
        "AWS_SECRET_ACCESS_KEY": root_secret(None),
        "AWS_CA_BUNDLE": click.get_current_context().params["admin_ca"] or "",
        "AWS_REGION": region,
    }
    return settings_from_environment(url, variables)


def _wait_for_cluster(admins: Sequence[Address], members: int) -> Address:
    """Return a node that serves in a cluster of at least ``members`` members."""
    deadline_s = time.monotonic() + _WAIT_S_MAX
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
        time.sleep(_POLL_INTERVAL_S)
    raise CommandFailed("the cluster is not ready: read the logs of its pods", 1)


def _read_setting(api: SnapshotApi, setting: str) -> bytes | None:
    """Return None if the bucket or the setting does not exist."""
    try:
        return api.setting("GET", setting).body
    except S3Refused as error:
        if not error.code.startswith("NoSuch"):
            raise
        return None


def _apply_bucket(admin: Address, api: SnapshotApi, bucket: Bucket) -> None:
    if _read_setting(api, "location") is None:
        ask(admin, None, CREATE_BUCKET, NewBucket(bucket.name))
    found = ask(admin, None, DESCRIBE_BUCKET, ExistingBucket(bucket.name)).reply
    if found.has_object_lock and bucket.objectlocking is False:
        fail("object lock cannot be turned off")
    is_versioned = found.has_object_lock or bucket.objectlocking or bucket.versioning
    if is_versioned is not None and is_versioned != (found.versioning == "enabled"):
        set_versioning(api, is_enabled=is_versioned)
    if bucket.objectlocking and not found.has_object_lock:
        lock = document("ObjectLockConfiguration", element("ObjectLockEnabled", "Enabled"))
        api.setting("PUT", "object-lock", lock)
    if bucket.quota is not None:
        limit = None if bucket.quota == "none" else SIZE_LIMIT(bucket.quota)
        ask(admin, None, SET_QUOTA, NewQuota(bucket.name, bytes=limit))
    if bucket.policy is not None:
        _allow_anonymous(api, _ANONYMOUS_ACTIONS[bucket.policy])


def _allow_anonymous(api: SnapshotApi, actions: Sequence[str]) -> None:
    """Replace the chart's statement in the bucket policy, and keep all others."""
    stored = _read_setting(api, "policy")
    empty = {"Version": POLICY_VERSION, "Statement": []}
    policy: JsonObject = json.loads(stored) if stored else empty
    old = policy["Statement"] if isinstance(policy["Statement"], list) else [policy["Statement"]]
    new = [statement for statement in old if statement.get("Sid") != _STATEMENT_ID]
    if actions:
        api.setting("DELETE", "publicAccessBlock")
        new.append(
            {
                "Sid": _STATEMENT_ID,
                "Effect": "Allow",
                "Principal": {"AWS": ["*"]},
                "Action": ["s3:GetBucketLocation", *actions],
                "Resource": [f"arn:aws:s3:::{api.bucket}", f"arn:aws:s3:::{api.bucket}/*"],
            }
        )
    if new == old:
        return
    if new:
        api.setting("PUT", "policy", json.dumps({**policy, "Statement": new}).encode())
    else:
        api.setting("DELETE", "policy")


def _read_tag(iam: Client, name: str, tag: str) -> str | None:
    rows = iam.rows("ListUserTags", "Tags", UserName=name)
    return next((row["Value"] for row in rows if row["Key"] == tag), None)


def _status_change(name: str, tag: str, state: str) -> list[JsonObject]:
    return [
        action("SetUserStatus", UserName=name, Enabled=state != _DISABLED),
        action("TagUser", UserName=name, Tags=[{"Key": tag, "Value": state}]),
    ]


def _disable_unlisted(iam: Client, listed: set[str], tag: str) -> None:
    for name in (row["UserName"] for row in iam.rows("ListUsers", "Users")):
        if name in listed or _read_tag(iam, name, tag) is None:
            continue
        # A user that an operator has disabled keeps its tag, so listing it again enables nothing.
        if iam.run("DescribeUser", UserName=name)["User"]["Enabled"]:
            iam.run_all(_status_change(name, tag, _DISABLED))
            click.echo(f"user {name}: disabled")


def _apply_user(iam: Client, user: User, secret: str, tag: str) -> None:
    """Set the user's secret and attached policies in one atomic change."""
    name = user.access_key
    similar = iam.rows("ListUsers", "Users", NamePrefix=name)
    exists = any(row["UserName"] == name for row in similar)
    attached = []
    if user.policy is not None and exists:
        attached = iam.rows("ListAttachedUserPolicies", "AttachedPolicies", UserName=name)
    actions = [
        action("DetachUserPolicy", UserName=name, PolicyArn=row["PolicyArn"]) for row in attached
    ]
    policies = (user.policy or "").replace(",", " ").split()
    put = action("PutMinioUser", UserName=name, Policies=policies)
    actions.append(put | {"sealed_arguments": {"SecretAccessKey": seal_for_node(None, secret)}})
    if not exists or _read_tag(iam, name, tag) == _DISABLED:
        actions += _status_change(name, tag, _CREATED)
    iam.run_all(actions)
