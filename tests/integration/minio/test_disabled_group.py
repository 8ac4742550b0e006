"""A group that MinIO's admin API disables locks its members out, as in MinIO."""

import json

import boto3
import pytest
from botocore.config import Config

from sos.admin.signing import RANDOM_BYTES, seal_secret
from sos.s3.access.principals.group_lockout import _LOCKOUT
from tests.support.cluster.identity import allow, aws_client, policy
from tests.support.cluster.nodes import ROOT_SECRET_KEY
from tests.support.cluster.operator import post, run, run_json, succeed
from tests.support.s3 import minio_admin
from tests.support.s3.minio import outcome
from tests.support.s3.minio_admin import ARN, SECRET, grant, new_user, signed_by, status

node = minio_admin.node
root = minio_admin.root


def client(service, store, access_key, secret_key, token=None):
    keys = {"aws_access_key_id": access_key, "aws_secret_access_key": secret_key}
    return boto3.client(
        service,
        "us-east-1",
        endpoint_url=store.endpoint,
        aws_session_token=token,
        config=Config(proxies={}),
        **keys,
    )


def session(user, role_arn="arn:xxx:xxx:xxx:xxxx"):
    sts = client("sts", user, user.access_key, user.secret_key)
    issued = sts.assume_role(RoleArn=role_arn, RoleSessionName="test")["Credentials"]
    keys = (issued[name] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken"))
    return client("s3", user, *keys)


def set_member(root, name, *, is_member=True):
    body = {"group": name, "members": [name], "isRemove": not is_member}
    assert status(root, "PUT update-group-members", json.dumps(body).encode()) == 200


def set_status(root, name, state):
    assert status(root, f"PUT set-group-status?group={name}&status={state}") == 200


def new_member(root):
    """Return a user with a policy of its own. Its bucket and its group have the same name."""
    user = new_user(root)
    name = user.access_key
    root.client().create_bucket(Bucket=name)
    root.client().put_object(Bucket=name, Key="key")
    grant(root, user, allow("s3:*", f"{ARN}{name}/*"))
    set_member(root, name)
    return user


def read(s3, bucket):
    return outcome(s3.get_object, Bucket=bucket, Key="key")


@pytest.mark.parametrize("server", ["root", "minio"])
def test_members_are_locked_out_with_their_service_accounts_and_sessions(request, server):
    root = request.getfixturevalue(server)
    user = new_member(root)
    name = user.access_key
    worker = {"accessKey": f"{name}-w", "secretKey": SECRET}
    assert status(user, "PUT add-service-account", worker) == 200
    clients = user.client(), signed_by(root, f"{name}-w").client(), session(user)

    def results():
        return {read(s3, name) for s3 in clients}, status(user, f"GET user-info?accessKey={name}")

    set_status(root, name, "disabled")
    assert results() == ({"AccessDenied"}, 403)
    set_member(root, name, is_member=False)
    assert results() == ({"ok"}, 200)
    set_member(root, name)
    assert results() == ({"AccessDenied"}, 403)
    set_status(root, name, "enabled")
    assert results() == ({"ok"}, 200)


def test_member_loses_the_role_that_it_has_assumed(node, root, tmp_path):
    user = new_member(root)
    name = user.access_key
    arn = run_json(node, "user", "show", name)["User"]["Arn"]
    trust = {"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": arn}}
    (tmp_path / "trust").write_text(policy(trust))
    flags = ("--trust", str(tmp_path / "trust"), "--policy", "read-only")
    role_arn = run_json(node, "role", "create", name, *flags)["Role"]["Arn"]
    s3 = session(user, role_arn)
    assert read(s3, name) == "ok"
    set_status(root, name, "disabled")
    assert read(s3, name) == "InvalidToken"
    assert outcome(session, user=user, role_arn=role_arn) == "AccessDenied"
    set_status(root, name, "enabled")
    assert read(s3, name) == "ok"


def test_reports_show_the_lockout_until_sos_enables_the_group(node, root):
    user = new_member(root)
    name = user.access_key

    def reports():
        explained = run(node, "policy", "explain", name, "s3:GetObject", f"{name}/key").output
        is_listed = f"user {name}: " in run(node, "bucket", "show", name).output
        may = run_json(node, "user", "show", name)["Rights"]["lines"]
        return read(user.client(), name), explained.split(":")[0], is_listed, may != ["nothing"]

    set_status(root, name, "disabled")
    succeed(node, "group", "disable", name)  # This must not lift the lockout.
    assert reports() == ("AccessDenied", "denied", False, False)
    succeed(node, "group", "enable", name)
    assert reports() == ("ok", "allowed", True, True)
    succeed(node, "group", "disable", name)  # It suspends only what the group allows.
    assert reports() == ("ok", "allowed", True, True)


def test_imported_disabled_group_locks_out_a_later_member(node, root):
    user = new_member(root)
    name = user.access_key
    action = {"action": "ImportMinioGroup", "arguments": {"GroupName": "idle", "Enabled": False}}
    for is_new in (True, False):
        reply = post(node, "/iam", actions=[action]).body
        assert reply["results"] == [{"IsNew": is_new, "HasLockout": True}]
    succeed(node, "group", "add-user", "idle", name)
    assert read(user.client(), name) == "AccessDenied"


def test_lockout_of_a_group_that_an_older_release_has_enabled_is_void(node, root):
    user = new_member(root)
    name = user.access_key
    label, document = _LOCKOUT  # Release 0.9.0 leaves it in place when it enables the group.
    iam = aws_client(node, "iam")
    iam.put_group_policy(GroupName=name, PolicyName=label, PolicyDocument=document)
    assert read(user.client(), name) == "ok"
    succeed(node, "group", "disable", name)
    assert read(user.client(), name) == "ok"


@pytest.mark.parametrize("is_member", [True, False])
def test_repeated_import_locks_out_until_the_group_is_enabled(node, root, is_member):
    user = new_member(root)
    name = user.access_key
    set_member(root, name, is_member=is_member)
    group = {"GroupName": name, "Enabled": False}
    post(node, "/iam", actions=[{"action": "ImportMinioGroup", "arguments": group}])
    if not is_member:
        member = {"UserName": name, "Enabled": True, "MemberOf": [name]}
        sealed = {"SecretAccessKey": seal_secret(ROOT_SECRET_KEY, SECRET, salt=bytes(RANDOM_BYTES))}
        action = {"action": "ImportMinioUser", "arguments": member, "sealed_arguments": sealed}
        assert post(node, "/iam", actions=[action]).body["results"][0]["IsNewlyDisabled"]
    assert read(user.client(), name) == "AccessDenied"
    set_status(root, name, "enabled")
    assert read(user.client(), name) == "ok"
