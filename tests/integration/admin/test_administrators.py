"""Named administrators on the admin port, in the console and on the command line."""

import asyncio
import json
import os
import subprocess
import sys
from unittest.mock import MagicMock

import boto3
import pytest
from click.testing import CliRunner

from sos.admin.routes import ROUTES
from sos.admin.signing import RANDOM_BYTES, seal_secret
from sos.base.names.admin_actions import Admin
from sos.cli.commands import sos
from sos.console.app import Console
from tests.support.cluster.admin_requests import SIGNED, send
from tests.support.cluster.identity import allow, aws_client, create_role, policy, trust
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, Cluster
from tests.support.cluster.operator import run_json
from tests.support.console_client import ConsoleClient
from tests.support.oidc.issuer import AUDIENCE, LoopbackIssuer

GUARDED = [row for row in SIGNED if not row[2].operation.auth.accepts_any_key]
TOKEN = "a-token-that-only-reads-the-state-0123456789"
WILDCARDS = ["*", "iam:*", "admin:*", "sos:*"]


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    with Cluster(
        tmp_path_factory.mktemp("admins"),
        count=1,
        environment={"SOS_ADMIN_AUTH": "all", "SOS_ADMIN_TOKEN": TOKEN},
    ) as cluster:
        cluster.start()
        yield ConsoleClient(cluster.nodes[0]).sign_in()


@pytest.fixture(scope="module")
def alice(root):
    return run_json(root.node, "user", "create", "alice", "--policy", "SOSAdministrator")


def administrator_role(root, name, document):
    steps = {
        "CreateRole": {"RoleName": name, "AssumeRolePolicyDocument": document},
        "AttachRolePolicy": {"RoleName": name, "PolicyArn": "SOSAdministrator"},
    }
    actions = [{"action": action, "arguments": values} for action, values in steps.items()]
    return root.admin("POST", "/iam", {"actions": actions}).json["results"][0]["Role"]["Arn"]


def session(root, key, call, **arguments):
    sts = boto3.client(
        "sts",
        endpoint_url=f"http://{root.node.host}:{root.node.s3_port}",
        region_name="us-east-1",
        aws_access_key_id=key["access_key"],
        aws_secret_access_key=key["secret_key"],
    )
    found = getattr(sts, call)(**arguments)["Credentials"]
    return {
        "access_key": found["AccessKeyId"],
        "secret_key": found["SecretAccessKey"],
        "token": found["SessionToken"],
    }


def test_routes_that_reach_the_clusters_secrets_or_hosts_have_no_action():
    assert {path for _, path, route in GUARDED if route.operation.needs is None} == {
        *("/backup/begin", "/backup/renew", "/backup/abort", "/backup/end", "/bulk/session"),
        *("/backup/narrow", "/cluster/accept-clock"),
        *("/keys/rotate-root", "/master-key/rotate", "/cluster/rotate-key"),
        *("/member", "/disks/add", "/disks/drain", "/disks/remove", "/disks/retiring"),
    }
    assert {path for _, path, route in SIGNED if route.operation.auth.accepts_any_key} == {
        "/iam/own",
        "/usage",  # Its handler requires the right to read the status.
    }


@pytest.mark.parametrize("action", [*Admin, None])
def test_every_route_refuses_a_caller_without_its_action(root, action):
    """P43: on the admin port and through the console."""
    others = [each for each in Admin if each is not action]
    key = root.new_user(f"not-{action and action.name}", allow([*WILDCARDS, *others]))
    console = ConsoleClient(root.node).sign_in(**key)
    assert console.api("GET", "session").json["admin_actions"] == others
    for method, path, route in GUARDED:
        if route.operation.needs is action:
            direct, relayed = send(root, key, method, path), console.admin(method, path)
            assert (direct.status, relayed.status) == (403, 403), path
            assert (action or "only the root key") in direct.message
            assert relayed.json == direct.body


@pytest.mark.parametrize("action", Admin)
def test_every_route_accepts_a_caller_with_only_its_action(root, action):
    key = root.new_user(f"only-{action.name}", allow(action))
    for method, path, route in GUARDED:
        if route.operation.needs is action:  # The invalid body keeps the handler from running.
            assert "not a JSON object" in send(root, key, method, path, []).message, path


async def console_routes(directory):
    backend = MagicMock()
    backend.config.test.clock_file, backend.config.node.data = None, str(directory)
    console = Console(backend)
    await console.close()
    return list(console._routes)


def test_no_console_route_serves_a_user_without_rights(root, tmp_path):
    assert root.s3("PUT", "private").status == 200
    assert root.s3("PUT", "private", "file", body=b"text").status == 200
    console = ConsoleClient(root.node).sign_in(**root.new_user("nobody"))
    bodies = {
        "admin": {"method": "GET", "path": "/keys"},
        "presign": {"bucket": "private", "key": "file", "expires_s": 60},
        "public": {"bucket": "private", "is_public": True},
    }
    # These describe the login itself, or an archive whose objects S3 authorizes one by one.
    personal = ("session", "permissions", "zip", "zip/progress")
    for method, name in asyncio.run(console_routes(tmp_path)):
        if name in personal:
            continue
        query = "&query=uploads" if (method, name) == ("POST", "s3") else ""
        query += "&name=private" if name == "buckets/usage" else ""
        reply = console.api(method, f"{name}?bucket=private&key=file{query}", bodies.get(name))
        if name == "buckets":
            assert reply.json["buckets"] == []
        elif name == "buckets/ranking":
            assert reply.json["largest"] == reply.json["growing"] == []
        else:
            assert reply.status == (404 if name == "demo" else 403), (method, name, reply.body)


def test_only_an_administrator_reads_the_state(root, alice):
    key = root.new_user("reader")
    console = ConsoleClient(root.node).sign_in(**key)
    for template in [path for _, path, _ in ROUTES.declared() if ROUTES.reveals_state(path)]:
        path = template.replace("NAME", root.node.name)
        assert (send(root, key, path=path).status, console.admin("GET", path).status) == (401, 403)
        assert send(root, alice, path=path).status == 200
    for route in ("cluster", "doctor"):
        assert console.api("GET", route).status == 403
        assert ConsoleClient(root.node).sign_in(**alice).api("GET", route).status == 200


def run_command(command, variables):
    kept = {name: text for name, text in os.environ.items() if name[:4] not in ("SOS_", "AWS_")}
    words = [sys.executable, "-m", "sos", *command.split()]
    return subprocess.run(words, env=kept | variables, capture_output=True, text=True, check=False)


def test_commands_use_the_administrators_key_and_log_her_name(root, alice):
    variables = {
        "SOS_ADMIN": f"{root.node.host}:{root.node.admin_port}",
        "AWS_ACCESS_KEY_ID": alice["access_key"],
        "AWS_SECRET_ACCESS_KEY": alice["secret_key"],
    }
    for command in ("user create bob", "bucket create photos", "snapshot list photos", "status"):
        done = run_command(command, variables)
        assert done.returncode == 0, done.stderr
    lines = [
        json.loads(line)
        for line in root.node.log_path.read_text().splitlines()
        if '"alice"' in line
    ]
    logged = {line.get("action") for line in lines if line.get("user") == "alice"}
    assert logged >= {"CreateUser", "bucket.create"}


def test_an_administrator_imports_a_key_but_cannot_revoke_root(root, alice):
    sealed = seal_secret(alice["secret_key"], "imported-secret", salt=os.urandom(RANDOM_BYTES))
    body = {"access_key": "imported", "sealed_secret_key": sealed}
    assert send(root, alice, "POST", "/keys", body).status == 200
    imported = {"access_key": "imported", "secret_key": "imported-secret"}
    assert "belongs to no user" in send(root, imported).message
    assert send(root, alice, "POST", "/keys/revoke", {"access_key": ROOT_ACCESS_KEY}).status == 403


@pytest.mark.parametrize("field", ["access_key", "secret_key", "token"])
@pytest.mark.parametrize("text", ["wrong", "x" * 2000, "\x00é\n"], ids=["wrong", "long", "binary"])
def test_wrong_credentials_are_refused(root, alice, field, text):
    key = session(root, alice, "get_session_token") if field == "token" else alice
    assert send(root, key | {field: text}).status == 403


def test_conditions_limits_and_disabling_apply(root):
    """P43: each restriction of a user also binds an administrator."""

    def when(name, **condition):
        return root.new_user(name, allow(Admin.BUCKETS) | {"Condition": condition})

    assert send(root, when("secure", Bool={"aws:SecureTransport": "true"})).status == 403
    key = when("local", IpAddress={"aws:SourceIp": "127.0.0.0/8"})
    assert send(root, key).status == 200
    root.admin("POST", "/keys/limit", {"access_key": key["access_key"], "access": "read"})
    assert "key is limited" in send(root, key).message
    root.iam("SetUserStatus", UserName="local", Enabled=False)
    assert "is disabled" in send(root, key).message


def test_a_users_own_session_administers_but_an_assumed_role_does_not(root, alice):
    assert send(root, session(root, alice, "get_session_token")).status == 200
    key = root.new_user("trusted")
    arn = root.iam("GetUser", UserName="trusted")["User"]["Arn"]
    trust = policy({"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": arn}})
    role = administrator_role(root, "ops", trust)
    assumed = session(root, key, "assume_role", RoleArn=role, RoleSessionName="test")
    assert "AssumeRole cannot administer" in send(root, assumed).message


def test_another_account_has_no_administrators(root, alice):
    assert send(root, alice, "POST", "/accounts", {"name": "other"}).status == 200
    attached = {"UserName": "eve", "PolicyArn": "SOSAdministrator"}
    actions = [
        {"action": "CreateUser", "arguments": {"UserName": "eve"}},
        {"action": "AttachUserPolicy", "arguments": attached},
    ]
    reply = send(root, alice, "POST", "/iam", {"account": "other", "actions": actions})
    assert "Only the root account" in reply.message


def test_an_administrator_creates_a_mirror_with_the_sources_key(root, alice, tmp_path):
    variables = {
        "SOS_ADMIN": f"{root.node.host}:{root.node.admin_port}",
        "SOS_ROOT_SECRET_KEY": None,
        "AWS_ACCESS_KEY_ID": alice["access_key"],
        "AWS_SECRET_ACCESS_KEY": alice["secret_key"],
    }
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        (source,) = cluster.nodes
        aws_client(source, "s3").create_bucket(Bucket="copied")
        key = run_json(source, "user", "create", "mirror", "--policy", "SOSMirrorAccess")
        flags = ["--access-key", key["access_key"], "--secret-key-file", "-"]
        create = ["mirror", "create", "copied", "--from", source.endpoint]
        refused = CliRunner().invoke(sos, create, env=variables)
        assert refused.exit_code == 2
        for words in (create, ["mirror", "set", "copied"]):
            done = CliRunner().invoke(sos, words + flags, env=variables, input=key["secret_key"])
            assert done.exit_code == 0, (done.stderr, done.exception)
        run_json(root.node, "mirror", "delete", "copied", "--yes")


def test_a_web_identity_role_administers_until_its_sessions_end(root):
    iam = aws_client(root.node, "iam")
    with LoopbackIssuer(algorithm="ES256") as issuer:
        created = iam.create_open_id_connect_provider(Url=issuer.url, ClientIDList=[AUDIENCE])
        claims = {f"{issuer.host}:aud": AUDIENCE, f"{issuer.host}:sub": "job"}
        principal = {"Federated": created["OpenIDConnectProviderArn"]}
        text = trust(principal, "sts:AssumeRoleWithWebIdentity", Condition={"StringEquals": claims})
        arguments = {"RoleArn": create_role(iam, "pipeline", text), "RoleSessionName": "job"}
        arguments["WebIdentityToken"] = issuer.token()
        unused = {"access_key": "none", "secret_key": "none"}
        key = session(root, unused, "assume_role_with_web_identity", **arguments)
        assert send(root, key).status == 403
        arguments["RoleArn"] = administrator_role(root, "admin-pipeline", text)
        key = session(root, unused, "assume_role_with_web_identity", **arguments)
    assert send(root, key).status == 200
    run_json(root.node, "session", "delete", "job", "--issuer", issuer.url)
    assert send(root, key).status == 403


@pytest.mark.parametrize("action", ["EditAccessKey", "DeleteAccessKey", "IssueAccessKey"])
def test_an_administrator_cannot_replace_the_root_key(root, alice, action):
    step = {"action": action, "arguments": {"AccessKeyId": ROOT_ACCESS_KEY}}
    assert send(root, alice, "POST", "/iam", {"actions": [step]}).status in (404, 409)


@pytest.mark.parametrize("command", ["user list", "scrub --now", "trace"])
def test_a_key_of_no_administrator_counts_as_a_missing_credential(root, command):
    unrelated = {"access_key": "elsewhere", "secret_key": "of-another-store"}
    for key in (unrelated, root.new_user(command.replace(" ", "-"))):
        variables = {
            "SOS_ADMIN": f"{root.node.host}:{root.node.admin_port}",
            "SOS_ADMIN_TOKEN": TOKEN,
            "AWS_ACCESS_KEY_ID": key["access_key"],
            "AWS_SECRET_ACCESS_KEY": key["secret_key"],
        }
        refused = run_command(command, variables)
        assert refused.returncode == 2, refused.stderr
        assert "AWS_ACCESS_KEY_ID" in refused.stderr
        assert "SOS_ROOT_SECRET_KEY" in refused.stderr
