"""An explicit Deny on a bucket binds named administrators, but not root."""

import itertools
import json

import pytest
from botocore.exceptions import ClientError
from click.testing import CliRunner

from sos.admin.operations.resources import Lookup
from sos.base.names.admin_actions import Admin
from sos.catalog.schema.security.condition_keys import EXTENDED_KEYS, KEYS
from sos.cli.commands import sos
from sos.s3.access.actions import IDENTITY_ACTIONS
from tests.support.cluster.admin_requests import SIGNED, send
from tests.support.cluster.identity import allow, aws_client, policy
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import run_json, s3_client
from tests.support.console_client import ConsoleClient

OPERATIONS = {f"{method} {path}": route.operation for method, path, route in SIGNED}
BOUND = {name: operation for name, operation in OPERATIONS.items() if operation.resource}
NUMBERS = itertools.count()


def serve(directory):
    with Cluster(directory, count=1) as cluster:
        cluster.start()
        yield ConsoleClient(cluster.nodes[0]).sign_in()


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    yield from serve(tmp_path_factory.mktemp("denies"))


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    yield from serve(tmp_path_factory.mktemp("source"))


def url_of(site):
    return f"http://{site.node.host}:{site.node.s3_port}"


def deny(action, *paths, **fields):
    return allow(action, [f"arn:aws:s3:::{path}" for path in paths], Effect="Deny", **fields)


def administrator(root, *statements):
    return root.new_user(f"admin-{next(NUMBERS)}", allow(list(Admin)), *statements)


@pytest.fixture(scope="module")
def body_of(root):
    """Give payroll a webhook and a task. Return a function that builds requests for it."""
    assert root.s3("PUT", "payroll").status == 200
    arn = root.admin("POST", "/webhooks", {"name": "hook", "url": url_of(root)}).json["arn"]
    rules = {"QueueConfigurations": [{"QueueArn": arn, "Events": ["s3:ObjectCreated:*"]}]}
    s3_client(root.node).put_bucket_notification_configuration(
        Bucket="payroll", NotificationConfiguration=rules, SkipDestinationValidation=True
    )
    task = json.loads(root.s3("POST", "payroll", query="sos-fork&target=forked").body)
    values = {
        **dict.fromkeys(("force", "enabled", "is_enabled"), True),
        "bucket": "payroll",
        "id": str(task["id"]),
        "url": url_of(root),
        "access": "own",
        "trace": "0" * 16,
    }

    def build(operation):
        name = "hook" if operation.resource.lookup is Lookup.WEBHOOK else "payroll"
        known = values | {"name": name}
        return {field: known[field] for field in operation.body.__struct_fields__ if field in known}

    return build


def test_every_operation_on_buckets_declares_its_resource():
    def concerns_buckets(operation):
        has_field = "bucket" in getattr(operation.body, "__struct_fields__", ())
        return operation.needs in (Admin.BUCKETS, Admin.MIRRORS) or (operation.needs and has_field)

    names = {name for name, operation in OPERATIONS.items() if concerns_buckets(operation)}
    listings = {"GET /buckets", "GET /lifecycle", "GET /mirrors", "GET /tasks", "GET /webhooks"}
    filtered = {"GET /buckets/ranking"}  # The handler leaves out each bucket with a Deny.
    assert names - BOUND.keys() == {*listings, *filtered, "POST /webhooks/test"}


@pytest.mark.parametrize("name", BOUND)
def test_identity_deny_of_each_declared_action_binds(root, body_of, name):
    operation = BOUND[name]
    resource = operation.resource
    for action in itertools.chain(resource.actions, *(resource.if_set or {}).values()):
        assert action.lower() in IDENTITY_ACTIONS
        key = administrator(root, deny(action, "payroll", "payroll/2026/*"))
        reply = send(root, key, operation.method, operation.path, body_of(operation))
        assert reply.status == 403, f"P43: {name} ignores a Deny of {action}"
        assert f"{action} on the bucket payroll" in reply.message


def test_bucket_policy_binds_in_the_console_until_root_repairs_it(root, body_of):
    console = ConsoleClient(root.node).sign_in(**administrator(root, allow("s3:*")))
    s3 = s3_client(root.node)
    everything = deny("s3:*", "payroll", "payroll/*", Principal="*")
    s3.put_bucket_policy(Bucket="payroll", Policy=policy(everything))
    for name, operation in BOUND.items():
        reply = console.admin(operation.method, operation.path, body_of(operation))
        assert reply.status == 403, name
        assert "the bucket policy denies it" in reply.json["error"]
    assert console.api("POST", "public", {"bucket": "payroll", "is_public": True}).status == 403
    assert console.admin("POST", "/lifecycle/resume", {}).status == 403
    quota = ("POST", "/buckets/quota", {"name": "payroll", "objects": 9})
    assert root.admin(*quota).json["is_public"] is False
    s3.delete_bucket_policy(Bucket="payroll")
    assert console.admin(*quota).status == 200


def test_policy_of_another_account_binds_an_administrator(root):
    run_json(root.node, "account", "create", "tenant")
    key = run_json(root.node, "key", "create", "--account", "tenant")
    pair = {"AccessKeyId": key["access_key"], "SecretAccessKey": key["secret_key"]}
    s3 = aws_client(root.node, "s3", pair)
    s3.create_bucket(Bucket="theirs")
    frozen = deny("s3:PutBucketPolicy", "theirs", Principal="*")
    s3.put_bucket_policy(Bucket="theirs", Policy=policy(frozen))
    request = ("POST", "/buckets/public", {"name": "theirs"})
    assert send(root, administrator(root), *request).status == 403
    assert root.admin(*request).json["is_public"]


def test_deny_leaves_other_buckets_actions_and_addresses_alone(root):
    elsewhere = {"NotIpAddress": {"aws:SourceIp": "127.0.0.0/8"}}
    key = administrator(
        root,
        deny("*", "missing", "missing/*"),
        deny("s3:DeleteObject", "scratch/*"),
        deny("*", "scratch", Condition=elsewhere),
    )
    assert send(root, key, "POST", "/buckets", {"name": "missing"}).status == 403
    for path in ("/buckets", "/buckets/public", "/buckets/delete"):
        assert send(root, key, "POST", path, {"name": "scratch"}).status == 200


def test_administrator_cannot_publish_objects_that_are_denied_to_them(root):
    assert root.s3("PUT", "reports").status == 200
    key = administrator(root, deny("s3:*", "reports/salaries/*"))
    for prefix, status in {"": 403, "salaries/2026/": 403, "press/": 200}.items():
        body = {"name": "reports", "prefix": prefix}
        assert send(root, key, "POST", "/buckets/public", body).status == status


def test_tls_only_policy_refuses_a_plain_browser_but_not_the_command_line(root):
    assert root.s3("PUT", "tls-only").status == 200
    plain = {"Bool": {"aws:SecureTransport": "false"}}
    statement = deny("s3:*", "tls-only", "tls-only/*", Principal="*", Condition=plain)
    s3_client(root.node).put_bucket_policy(Bucket="tls-only", Policy=policy(statement))
    key = administrator(root, allow("s3:*"))
    request = ("POST", "/buckets/delete", {"name": "tls-only", "force": True})
    assert ConsoleClient(root.node).sign_in(**key).admin(*request).status == 403
    assert send(root, key, *request).status == 200


def test_mirror_of_an_administrator_adopts_no_protected_bucket(root, source):
    for site, text in ((root, b"ours"), (source, b"theirs")):
        assert site.s3("PUT", "ledger").status == 200
        assert site.s3("PUT", "ledger", "file", body=text).status == 200
    key = administrator(root, deny("*", "ledger", "ledger/*"))
    link = {"url": url_of(source), "access_key": ROOT_ACCESS_KEY, "secret_key": ROOT_SECRET_KEY}
    for bucket in ("ledger", "*"):
        reply = send(root, key, "POST", "/mirrors", {"bucket": bucket, "adopt": True, **link})
        assert reply.status == 403
    assert root.admin("GET", "/mirrors").json["mirrors"] == []
    assert root.s3("GET", "ledger", "file").body == b"ours"

    other = administrator(root, deny("*", "payroll", "payroll/*"))
    reply = send(root, other, "POST", "/mirrors", {"bucket": "*", "adopt": True, **link})
    assert reply.status == 200
    assert send(root, key, "POST", "/mirrors/pause", {"bucket": "*"}).status == 403
    assert send(root, other, "POST", "/mirrors/pause", {"bucket": "*"}).status == 200


def test_command_reports_a_new_mirror_whose_policy_it_may_not_read(root, source):
    assert source.s3("PUT", "sealed").status == 200
    key = administrator(root, deny("s3:GetBucketPolicy", "sealed"))
    variables = {
        "SOS_ADMIN": f"{root.node.host}:{root.node.admin_port}",
        "AWS_ACCESS_KEY_ID": key["access_key"],
        "AWS_SECRET_ACCESS_KEY": key["secret_key"],
    }
    link = ["--from", url_of(source), "--access-key", ROOT_ACCESS_KEY, "--secret-key-file", "-"]
    result = CliRunner().invoke(
        sos, ["mirror", "create", "sealed", *link], env=variables, input=ROOT_SECRET_KEY
    )
    assert result.exit_code == 1, result.output
    assert "added the mirror, but cannot compare" in result.output


@pytest.fixture(scope="module")
def guarded(root):
    """Return a function that denies the listing of a bucket under a condition.

    It returns whether S3 and the admin API allow it, each directly and through the console.
    """
    assert root.s3("PUT", "guarded").status == 200
    key = administrator(root, allow("s3:*"))
    pair = {"AccessKeyId": key["access_key"], "SecretAccessKey": key["secret_key"]}
    s3, owner = aws_client(root.node, "s3", pair), s3_client(root.node)
    console = ConsoleClient(root.node).sign_in(**key)
    request = ("GET", "/buckets/info", {"name": "guarded"})

    def outcomes(condition):
        statement = deny("s3:ListBucket", "guarded", Principal="*", Condition=condition)
        owner.put_bucket_policy(Bucket="guarded", Policy=policy(statement))
        try:
            is_listed = bool(s3.list_objects(Bucket="guarded"))
        except ClientError:
            is_listed = False
        replies = (send(root, key, *request), console.s3("GET", "guarded"), console.admin(*request))
        assert {reply.status for reply in replies} <= {200, 403}
        return [is_listed, *(reply.status == 200 for reply in replies)]

    yield outcomes
    owner.delete_bucket(Bucket="guarded")


def test_admin_request_has_every_condition_key_of_a_signed_request(guarded):
    present = set()
    for name in (*KEYS, *EXTENDED_KEYS):
        s3, admin, console_s3, console_admin = guarded({"Null": {name: "true"}})
        assert (admin, console_admin) == (s3, console_s3), name
        present |= {name} if admin else set()
    assert present >= {"s3:authtype", "s3:signatureage", "aws:useragent", "aws:username"}
    assert "s3:x-amz-acl" not in present


@pytest.mark.parametrize(
    ("condition", "is_allowed"),
    [
        ({"StringNotEquals": {"s3:signatureversion": "AWS4-HMAC-SHA256"}}, True),
        ({"StringNotEquals": {"s3:authType": "REST-HEADER"}}, True),
        ({"NumericGreaterThanIfExists": {"s3:signatureAge": "600000"}}, True),
        ({"StringEquals": {"s3:authType": "REST-HEADER"}}, False),
    ],
)
def test_deny_on_signatures_binds_administrators_as_in_s3(guarded, condition, is_allowed):
    assert guarded(condition) == [is_allowed] * 4
