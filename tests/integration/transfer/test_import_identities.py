"""`sos import --identities` from a real MinIO that the real mc has set up."""

import asyncio
import json
from functools import partial

import pytest

from sos.base.errors import SosError
from sos.tools.movers.importer.minio.minio_source import read_export
from sos.tools.transfer.pooled_transport import PooledTransport
from sos.tools.transfer.s3_client import S3Client
from sos.tools.transfer.s3_settings import settings_from_environment
from tests.support.cluster.identity import allow, policy
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import s3_client
from tests.support.cluster.restores import admin_of, sos, sos_json
from tests.support.s3.imports import import_report, run_import
from tests.support.s3.minio import Store, outcome, run_script
from tests.support.s3.source_proxy import Answer, source_proxy, with_export, zipped

pytestmark = pytest.mark.timeout(300)

OBJECTS = "arn:aws:s3:::shop/*"
NOT_BOSS = {"StringNotEquals": {"ldap:username": "boss"}}
POLICIES = {
    "read-only": allow(["s3:GetObject", "s3:ListBucket"], OBJECTS),
    "keep": allow("s3:DeleteObject", OBJECTS, Effect="Deny"),
    "ldap": allow("s3:*", OBJECTS, Effect="Deny", Condition=NOT_BOSS),
}
SCRIPT = """
mc mb --with-versioning old/shop
mc quota set old/shop --size 1MiB
mc admin cluster iam import old seed.zip
key() { mc admin user svcacct add old $1 --access-key $2 --secret-key secret-of-$2 $3; }
key app restored
mc admin cluster iam export old
mc admin cluster iam import old old-iam-info.zip
key app reader "--policy read-only.json --expiry $(date -d '+30 days' +%F)"
key app off
key barred of-barred
key MINIOTESTROOT of-root
mc admin user svcacct disable old off
mc admin user disable old gone
mc admin group disable old paused
"""
USERS = ["app", "gone", "idle", "barred"]
GROUPS = {
    "staff": ("readwrite", USERS),
    "guests": ("ldap", ["barred"]),
    "paused": ("keep", ["idle"]),
}
# One archive replaces a dozen mc commands, each of which would derive Argon2 keys.
SEED = {
    "policies": {name: json.loads(policy(statement)) for name, statement in POLICIES.items()},
    "users": {name: {"secretKey": f"secret-of-{name}", "status": "enabled"} for name in USERS},
    "groups": {name: {"status": "enabled", "members": row[1]} for name, row in GROUPS.items()},
    "user_mappings": {"app": {"policy": "keep,read-only"}, "idle": {"policy": "readwrite"}},
    "group_mappings": {name: {"policy": row[0]} for name, row in GROUPS.items()},
}
LEFT_OUT = {"policy 'ldap'", "group 'guests'", "user 'barred'", "service account 'of-barred'"}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("import"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def reports(node, minio, tmp_path_factory):
    """The reports of a dry run, and of the first import."""
    home = tmp_path_factory.mktemp("mc")
    (home / "read-only.json").write_text(policy(POLICIES["read-only"]))
    (home / "seed.zip").write_bytes(zipped(SEED))
    alias = f"http://{minio.access_key}:{minio.secret_key}@127.0.0.1:{minio.port}"
    run_script(SCRIPT, home, {"MC_HOST_old": alias})
    run = partial(import_report, node, minio.endpoint, minio.variables, "shop", "--identities")
    return run("--dry-run"), run()


@pytest.fixture
def rerun(node, minio, reports):
    """Import again, from an export that ``edit`` has changed."""

    def rerun(edit, *words):
        with source_proxy(minio, with_export(edit)) as url:
            return import_report(node, url, minio.variables, "shop", "--identities", *words)

    return rerun


def left_out(report):
    messages = [row["message"] for row in report["problems"] if row["kind"] == "identity"]
    return dict(message.split(": ", 1) for message in messages)


def rights(root, port, name):
    s3 = Store(port=port, access_key=name, secret_key=f"secret-of-{name}").client()
    target = {"Bucket": "shop", "Key": f"{port}/{name}"}
    version = root.put_object(**target, Body=b"1")["VersionId"]
    outcomes = {
        "list": outcome(s3.list_objects_v2, Bucket="shop"),
        "get": outcome(s3.get_object, **target, VersionId=version),
        "put": outcome(s3.put_object, **target, Body=b"2"),
        "delete": outcome(s3.delete_object, **target, VersionId=version),
    }
    return " ".join(action for action, result in outcomes.items() if result == "ok")


def test_dry_run_predicts_the_import_and_creates_nothing(reports):
    dry, real = reports
    assert (dry["identities"], dry["problems"]) == (real["identities"], real["problems"])
    assert real["identities"]["user"] == {"created": 3, "unchanged": 0, "left_out": 1}
    assert left_out(real).keys() == LEFT_OUT


def test_each_key_has_the_rights_that_it_had_in_minio(node, minio, reports):
    expected = {"app": "list get put", "reader": "list get", "of-root": "list get put delete"}
    expected["restored"] = expected["app"]
    expected |= dict.fromkeys(("gone", "idle", "off", "barred", "of-barred"), "")
    for root, port in ((minio.client(), minio.port), (s3_client(node), node.s3_port)):
        assert {name: rights(root, port, name) for name in expected} == expected


def test_key_whose_policy_allows_nothing_does_not_inherit(rerun):
    def add_key(files):
        nothing = {"Version": "2012-10-17", "Statement": []}
        files["svcaccts"]["nothing"] = files["svcaccts"]["restored"] | {"sessionPolicy": nothing}

    assert "its own policy is empty" in left_out(rerun(add_key))["service account 'nothing'"]


def test_mistyped_deny_is_imported_and_reported(rerun):
    mistyped = json.loads(policy(allow("s3:DeleteObject", "arn:aws:s3:::shop", Effect="Deny")))
    report = rerun(lambda files: files["policies"].update(mistyped=mistyped))
    assert report["identities"]["policy"]["created"] == 1
    (note,) = (each for each in report["notes"] if "can never match" in each)
    assert "policy 'mistyped'" in note


def test_second_run_creates_nothing_and_shows_no_secret(node, minio, reports):
    done = run_import(node, minio.endpoint, minio.variables, "--identities")
    assert done.returncode == 1
    assert done.stdout.count("entries: 0 created") == 5
    assert done.stdout.count("[identity]") == len(LEFT_OUT)
    assert (
        "secret-of"
        not in done.stdout + done.stderr + json.dumps(reports) + node.log_path.read_text()
    )


def test_entries_that_differ_are_named_and_kept(node, rerun):
    def edit(files):
        files["users"]["app"]["secretKey"] = "another-secret"
        del files["user_mappings"]["app"], files["svcaccts"]["off"]
        files["users"]["gone"]["status"] = "enabled"
        files["users"]["APP"] = files["users"]["idle"]
        files["policies"]["read-only"] = files["policies"]["readwrite"]

    report = rerun(edit)

    reasons = left_out(report)
    assert "differs in: secret, policies;" in reasons["user 'app'"]
    assert "differs in: status;" in reasons["user 'gone'"]
    assert "differs in: statements;" in reasons["policy 'read-only'"]
    assert "already exists" in reasons["user 'APP'"]
    assert "SOS keeps 1 access key ('off') that MinIO does not have." in report["notes"]
    assert rights(s3_client(node), node.s3_port, "app") == "list get put"


def test_service_account_with_unknown_rights_is_left_out(rerun):
    changes = {
        "orphan": {"parent": "uid=ann"},
        "federated": {"claims": {"sa-policy": "inherited-policy", "sub": "ann"}},
        "hidden": {"claims": {"sa-policy": "embedded-policy"}},
        "expired": {"expiration": "2020-01-01T00:00:00Z"},
        "no secret": {"secretKey": ""},
    }

    def edit(files):
        for name, fields in changes.items():
            files["svcaccts"][name] = files["svcaccts"]["of-root"] | fields
        files["stsuser_mappings"]["uid=ann"] = {"policy": "readwrite"}

    expected = {f"service account {name!r}" for name in changes} | {"user 'uid=ann'"}
    assert left_out(rerun(edit)).keys() == LEFT_OUT | expected


def test_quota_arrives_and_a_changed_one_is_kept(node, rerun):
    quota = partial(sos_json, "bucket", "quota", "shop", *admin_of(node))
    assert quota()["quota"]["bytes"] == 1024 * 1024
    quota("--bytes", "5000")
    assert rerun(lambda files: None)["identities"]["quota"]["left_out"] == 1
    assert quota()["quota"]["bytes"] == 5000


def test_policies_do_not_reach_unrelated_buckets_unasked(node, minio, reports):
    s3_client(node).create_bucket(Bucket="payroll")
    done = run_import(node, minio.endpoint, minio.variables, "--identities")
    s3_client(node).delete_bucket(Bucket="payroll")
    assert done.returncode != 0
    assert "('payroll')" in done.stderr
    assert "--account root" in done.stderr


BAD_REPLIES = {
    "keys of its root user": Answer(403, [], b"{}"),
    "not a zip file": Answer(200, [], b"<html>"),
    "missing required field `svcaccts`": Answer(200, [], zipped(SEED)),
    "unknown field `bans`": Answer(200, [], zipped({**SEED, "svcaccts": {}, "bans": ["app"]})),
    "is not a MinIO": Answer(200, [("ETag", '"1"')], zipped({**SEED, "svcaccts": {}})),
}


@pytest.mark.parametrize("message", BAD_REPLIES)
def test_reply_that_is_no_complete_export_is_refused(minio, message):
    async def read(url):
        async with S3Client(
            settings_from_environment(url, minio.variables, transport=PooledTransport)
        ) as source:
            await read_export(source, "root")

    with (
        source_proxy(minio, lambda request: BAD_REPLIES[message]) as url,
        pytest.raises(SosError, match=message),
    ):
        asyncio.run(read(url))


def test_narrowed_key_stops_the_copy_until_it_is_deactivated(node, minio, rerun):
    def narrow(files):
        files["svcaccts"]["reader"]["sessionPolicy"]["Statement"][0]["Effect"] = "Deny"

    minio.client().put_object(Bucket="shop", Key="later", Body=b"1")

    assert "--identities --replace identities" in rerun(narrow)["problems"][-1]["message"]

    assert outcome(s3_client(node).head_object, Bucket="shop", Key="later") != "ok"
    rerun(narrow, "--replace", "identities")
    assert rerun(narrow)["comparison"]["totals"]["equal"]
    assert rights(s3_client(node), node.s3_port, "reader") == ""


def test_repeated_run_disables_what_minio_has_disabled(node, rerun):
    def edit(files):
        files["users"]["app"]["status"] = "disabled"
        files["svcaccts"]["of-root"]["status"] = "off"

    names = ("app", "of-root")
    assert all(rights(s3_client(node), node.s3_port, name) for name in names)

    report = rerun(edit)

    assert "The user 'app' was disabled, as in MinIO." in report["notes"]
    assert not any(rights(s3_client(node), node.s3_port, name) for name in names)


def test_repeated_run_leaves_a_deleted_user_deleted(node, minio, reports):
    assert sos("user", "delete", "idle", "--force", *admin_of(node)).returncode == 0
    for flags in (["--dry-run"], []):
        done = run_import(node, minio.endpoint, minio.variables, "--identities", *flags)
        assert "user 'idle': InvalidInput: It was deleted in SOS" in done.stdout
    assert "idle" not in sos("user", "list", *admin_of(node)).stdout
