"""After an import from a stopped MinIO's drive, every caller has the rights that MinIO gave it."""

import json
from datetime import UTC, datetime, timedelta

import boto3
import pytest
from botocore import UNSIGNED
from botocore.config import Config

from tests.support.cluster.identity import allow, policy
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import s3_client
from tests.support.cluster.restores import admin_of, sos_json
from tests.support.cluster.webhooks import Receiver
from tests.support.s3.imports import import_report
from tests.support.s3.minio import Store, outcome, run_script
from tests.support.s3.minio_volumes import NEWEST, RELEASES, make_volume

pytestmark = pytest.mark.timeout(600)

OBJECTS = "arn:aws:s3:::shop/*"
EXPIRY = f"{datetime.now(UTC) + timedelta(days=30):%F}"
POLICIES = {
    "narrow": allow(["s3:GetObject", "s3:DeleteObject"], OBJECTS),
    "keep": allow("s3:DeleteObject", OBJECTS, Effect="Deny"),
}
SCRIPT = """
mc mb --with-lock old/shop
mc quota set old/shop --size 1MiB
mc ilm rule add old/shop --expire-days 30
mc tag set old/shop team=sales
mc anonymous set download old/shop/open
mc admin config set old scanner speed=slow
mc admin policy create old keep keep.json
mc admin policy create old writeonly narrow.json
for name in app replaced off idle gone; do mc admin user add old $name secret-of-$name; done
mc admin group add old staff app off idle
mc admin group add old paused idle
mc admin policy attach old readwrite --group staff
mc admin policy attach old keep readonly --user app
mc admin policy attach old writeonly --user replaced
key() { mc admin user svcacct add old $1 --access-key $2 --secret-key secret-of-$2 $3; }
for name in app off idle gone; do key $name of-$name; done
key app limited "--policy narrow.json --expiry $EXPIRY"
key app stopped
key MINIOTESTROOT of-root
key MINIOTESTROOT edited
mc admin user svcacct edit old edited --policy narrow.json
mc admin user svcacct disable old stopped
mc admin user disable old off
mc admin group disable old paused
mc admin user remove old gone
"""
CALLERS = (
    *("app", "replaced", "off", "idle", "gone", "of-app", "of-off", "of-idle", "of-gone"),
    *("limited", "stopped", "of-root", "edited", None),
)


def configure(store, home, script):
    for name, statement in POLICIES.items():
        (home / f"{name}.json").write_text(policy(statement))
    alias = f"http://{store.access_key}:{store.secret_key}@127.0.0.1:{store.port}"
    run_script(script, home, {"MC_HOST_old": alias, "EXPIRY": EXPIRY})


def rights(root, port, name):
    store = Store(port=port, access_key=name, secret_key=f"secret-of-{name}")
    unsigned = Config(signature_version=UNSIGNED, region_name="us-east-1", proxies={})
    s3 = (
        store.client() if name else boto3.client("s3", endpoint_url=store.endpoint, config=unsigned)
    )
    target = {"Bucket": "shop", "Key": "private"}
    root.put_object(**target, Body=b"1")
    outcomes = {
        "list": outcome(s3.list_objects_v2, Bucket="shop"),
        "get": outcome(s3.get_object, **target),
        "put": outcome(s3.put_object, **target, Body=b"2"),
        "delete": outcome(s3.delete_object, **target),
        "policy": outcome(s3.get_bucket_policy, Bucket="shop"),
    }
    if name is None:
        outcomes["open"] = outcome(s3.get_object, Bucket="shop", Key="open/a")
    return " ".join(action for action, result in outcomes.items() if result == "ok")


def observe(root, port):
    (rule,) = root.get_bucket_lifecycle_configuration(Bucket="shop")["Rules"]
    return {
        **{name: rights(root, port, name) for name in CALLERS},
        "expiration": rule["Expiration"],
        "tags": root.get_bucket_tagging(Bucket="shop")["TagSet"],
        "lock": root.get_object_lock_configuration(Bucket="shop")["ObjectLockConfiguration"],
    }


@pytest.fixture
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("sos"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


def import_volume(node, written, **variables):
    root = {"MINIO_ROOT_USER": written.store.access_key, **variables}
    return import_report(node, str(written.drives[0]), root, "shop", "--identities")


@pytest.mark.parametrize(
    "release", [NEWEST, *(pytest.param(each, marks=pytest.mark.long) for each in RELEASES[:-1])]
)
def test_rights_and_settings_are_those_of_minio(release, tmp_path, request):
    in_minio = {}

    def fill(store):
        configure(store, tmp_path, SCRIPT)
        store.client().put_object(Bucket="shop", Key="open/a", Body=b"1")
        in_minio.update(observe(store.client(), store.port))

    written = make_volume(tmp_path, release, fill=fill)
    node = request.getfixturevalue("node")
    report = import_volume(node, written)

    assert report["problems"] == []
    # Older releases let the members of a disabled group work. The import follows the newer ones.
    suspended = {"idle": "", "of-idle": ""} if release in ("2023.08", "2024.02") else {}
    assert observe(s3_client(node), node.s3_port) == in_minio | suspended
    assert any("'idle' is locked out" in note for note in report["notes"])
    sos_json("group", "enable", "paused", *admin_of(node))
    assert "get" in rights(s3_client(node), node.s3_port, "of-idle")
    assert [in_minio[name] for name in ("limited", "edited", None)] == ["get", "get delete", "open"]
    assert any("not carried over: 'scanner'." in note for note in report["notes"])
    assert sos_json("bucket", "quota", "shop", *admin_of(node))["quota"]["bytes"] == 1024 * 1024
    assert EXPIRY in json.dumps(sos_json("user", "show", "app", *admin_of(node)))
    assert "secret-of" not in json.dumps(report)


@pytest.mark.long
def test_export_without_claims_makes_no_key_permanent(node, tmp_path):
    script = """
        mc mb old/shop
        mc admin user add old app secret-of-app
        mc admin user svcacct add old app --access-key brief --secret-key password --expiry $EXPIRY
    """

    def import_live(store):
        configure(store, tmp_path, script)
        report = import_report(node, store.endpoint, store.variables, "shop", "--identities")
        (problem,) = report["problems"]
        assert "does not export whether it expires" in json.dumps(problem)
        assert "brief" not in json.dumps(sos_json("user", "show", "app", *admin_of(node)))

    written = make_volume(tmp_path, "2023.08", fill=import_live)

    assert import_volume(node, written)["problems"] == []
    assert EXPIRY in json.dumps(sos_json("user", "show", "app", *admin_of(node)))


def test_event_rule_is_reported_although_its_webhook_exists(node, tmp_path):
    script = "mc mb old/shop; mc event add old/shop arn:minio:sqs::_:webhook"
    with Receiver() as receiver:
        start = "MINIO_NOTIFY_WEBHOOK"
        written = make_volume(
            tmp_path,
            fill=lambda store: configure(store, tmp_path, script),
            settings={f"{start}_ENABLE": "on", f"{start}_ENDPOINT": receiver.url},
        )
        sos_json("webhook", "create", "_", receiver.url, *admin_of(node))

        (problem,) = import_volume(node, written)["problems"]

    assert "`sos webhook create`" in problem["message"]
    rules = s3_client(node).get_bucket_notification_configuration(Bucket="shop")
    assert "QueueConfigurations" not in rules


def test_encrypted_identities_are_named_with_the_remedy(node, tmp_path):
    script = """
        mc mb old/shop
        mc admin user add old app secret-of-app
        mc admin policy attach old readwrite --user app
    """
    written = make_volume(
        tmp_path,
        fill=lambda store: configure(store, tmp_path, script),
        settings={"MINIO_KMS_SECRET_KEY": f"key:{'A' * 43}="},
    )

    report = import_volume(node, written)

    (message,) = (problem["message"] for problem in report["problems"])
    assert message.startswith("user 'app': ")
    assert "is encrypted" in message
    assert "import over S3" in message
    assert any("config.json is encrypted" in note for note in report["notes"])
    assert "MINIO_KMS_SECRET_KEY is not set" in message

    report = import_volume(node, written, MINIO_KMS_SECRET_KEY=f"key:{'A' * 43}=")

    assert report["problems"] == []
    app = Store(port=node.s3_port, access_key="app", secret_key="secret-of-app").client()
    assert outcome(app.list_objects_v2, Bucket="shop") == "ok"
