"""A conversion carries each setting and identity, or refuses before the copy with a remedy."""

import json
import os
import shutil
from copy import replace

import pytest

from sos.base.crypto.minio_payload import encrypt
from tests.support.cluster.identity import allow, policy
from tests.support.cluster.webhooks import Receiver
from tests.support.s3.conversion import Server, fill_small, sos, stopped_volume
from tests.support.s3.minio import outcome, request, run_script, serve_minio
from tests.support.s3.minio_volumes import NEWEST, RELEASES, program, put_system_files
from tests.support.samples.minio_system import KEY, account, bucket, config

pytestmark = pytest.mark.timeout(600)

KMS = {"MINIO_KMS_SECRET_KEY": f"main:{'B' * 42}A="}
ARN = "arn:minio:sqs::App:webhook"
READ = allow("s3:GetObject", "arn:aws:s3:::photos/*")
NEW_SECRET = "mc admin user add store ann another-secret"
ADD_READER = """
    mc admin user add store ann ann-secret
    mc admin policy attach store readonly --user ann
"""


@pytest.fixture
def receiver():
    with Receiver() as receiver:
        yield receiver


@pytest.fixture
def webhook(receiver):
    start = "MINIO_NOTIFY_WEBHOOK"
    return {f"{start}_ENABLE_App": "on", f"{start}_ENDPOINT_App": receiver.url}


@pytest.fixture
def mc(tmp_path):
    program(NEWEST)  # Skips the test without MinIO's programs.

    def run(store, script):
        alias = f"http://{store.access_key}:{store.secret_key}@127.0.0.1:{store.port}"
        run_script(script, tmp_path, {"MC_HOST_store": alias, "ARN": ARN})

    return run


def rights(store, name):
    s3 = replace(store, access_key=name, secret_key=f"{name}-secret").client()
    return (
        outcome(s3.get_object, Bucket="photos", Key="cat"),
        outcome(s3.put_object, Bucket="photos", Key="denied"),
    )


def can_only_read(store, name):
    return rights(store, name) == ("ok", "AccessDenied")


def assert_refused(server, losses, **variables):
    """``losses`` has the remedy for each cause. No other loss may be named."""
    log = server.refusal(**variables)
    lines = [line for line in log.splitlines() if "[lost " in line and "`mc admin`" not in line]
    for cause, remedy in losses.items():
        assert any(cause in line and remedy in line for line in lines), f"{cause}\n{log}"
    assert len(lines) == len(losses), log
    assert "SOS_ACCEPT_LOST_SETTINGS=true" in log
    assert "SOS_ACCEPT_LOSS=" not in log
    assert "-secret" not in log
    assert "converting MinIO's volume" not in log
    assert not (server.drives[0] / ".sos/catalog").exists()


@pytest.mark.long_except(NEWEST)
@pytest.mark.parametrize("release", RELEASES)
def test_minios_variables_carry_identities_and_event_rules(
    release, tmp_path, mc, receiver, webhook
):
    drive = tmp_path / "drive1"

    def fill(store):
        fill_small(store)
        old_user = json.dumps({"version": 1, "credentials": KEY | {"secretKey": "old-secret"}})
        login = f"{store.access_key}:{store.secret_key}"
        public = allow("s3:ListBucket", "arn:aws:s3:::empty", Principal={"AWS": ["*"]})
        old_files = {
            "config/iam/users/old/identity.json": encrypt(old_user.encode(), login),
            "config/iam/policies/bare/policy.json": policy(READ),
            "config/iam/policydb/users/old.json": json.dumps({"version": 1, "policy": "bare"}),
            "buckets/empty/policy.json": policy(public),
        }
        put_system_files(store, drive, old_files)
        assert can_only_read(store, "old")
        mc(store, ADD_READER)
        mc(store, "mc admin user svcacct add store ann --access-key job --secret-key job-secret")
        mc(store, "mc event add store/photos $ARN --prefix cat")
        mc(store, "mc encrypt set sse-s3 store/photos")

    stopped_volume(tmp_path, fill, release, settings=KMS | webhook)
    shutil.rmtree(drive / ".minio.sys/buckets/empty/.metadata.bin")
    receiver.requests.clear()
    server = Server(tmp_path, [drive])
    losses = {
        "user 'ann'": "MINIO_KMS_SECRET_KEY is not set",
        "service account 'job'": "MINIO_KMS_SECRET_KEY is not set",
        "encryption configuration": "has no master key: set",
        "user 'old'": "MINIO_ROOT_PASSWORD",
        ARN: "set MINIO_NOTIFY_WEBHOOK_ENABLE_App=on and MINIO_NOTIFY_WEBHOOK_ENDPOINT_App=URL",
    }
    assert_refused(server, losses, MINIO_ROOT_PASSWORD="another-password")

    # This start stores the rule, and leaves the damaged key to the next start.
    (part,) = drive.glob("photos/cat/*/part.1")
    intact = part.read_bytes()
    part.write_bytes(intact[::-1])
    assert "photos: copied 0 versions" in server.refusal(**KMS, **webhook)
    part.write_bytes(intact)

    with server.serving(**KMS, **webhook) as s3:
        assert "photos: copied 2 versions" in server.log
        assert "works, but SOS never sends 's3:ObjectAccessed:*'" in server.log
        assert all(can_only_read(server.store, name) for name in ("ann", "job", "old"))
        assert request(server.port, "GET", "/empty").status == 200
        mc(server.store, "mc event add store/photos $ARN --prefix cat --ignore-existing")
        rules = s3.get_bucket_notification_configuration(Bucket="photos")["QueueConfigurations"]
        assert len(rules) == 1
        for key in ("dog", "cat-2"):
            s3.put_object(Bucket="photos", Key=key)
        receiver.wait_for("cat-2")
        assert receiver.accepted_keys() == ["cat-2"]

    # A MinIO that only reads has not written, also for a command that lacks the keys.
    stopped_volume(tmp_path, lambda store: rights(store, "old"), release, settings=KMS | webhook)
    done = sos("minio", "cleanup", "--dry-run", drive)
    assert done.returncode == 0, done.stderr
    stopped_volume(tmp_path, lambda store: mc(store, NEW_SECRET), release, settings=KMS | webhook)
    assert "1 change ('identities')" in sos("minio", "cleanup", "--dry-run", drive).stderr


def test_refused_settings_convert_after_the_advised_changes_in_minio(tmp_path, mc, webhook):
    settings = """
        mc version enable store/photos --exclude-folders --excluded-prefixes tmp/
        mc ilm rule add store/photos --expire-days 9 --expire-all-object-versions
        mc event add store/empty $ARN --event get
        mc admin user add store jürgen his-secret
        mc admin user svcacct add store jürgen --access-key job --secret-key job-secret
        mc admin user svcacct add store MINIOTESTROOT --access-key cron --secret-key cron-secret
    """
    losses = {
        "option ExcludeFolders": "remove it at the source",
        "option ExcludedPrefixes": "remove it at the source",
        "lifecycle configuration": "change it at the source",
        "never sends its events": "`mc event rm`",
        "user 'jürgen':": "remove it in MinIO",
        "service account 'job'": "its user 'jürgen'",
        "service account 'cron'": "set MINIO_ROOT_USER",
    }
    changes = """
        mc version enable store/photos
        mc ilm rule rm store/photos --all --force
        mc tag set store/empty a=b; mc tag remove store/empty
        mc anonymous set download store/empty; mc anonymous set none store/empty
        mc quota set store/empty --size 1MiB; mc quota clear store/empty
        mc event rm store/empty $ARN --event get
        mc admin user rm store jürgen
    """

    def fill(store):
        fill_small(store)
        mc(store, settings)

    server = Server(tmp_path, stopped_volume(tmp_path, fill, settings=KMS | webhook).drives)
    assert_refused(server, losses, **KMS, **webhook, MINIO_ROOT_USER="another-root")

    stopped_volume(tmp_path, lambda store: mc(store, changes), settings=KMS | webhook)

    with server.serving(**KMS, **webhook):
        assert rights(server.store, "cron") == ("ok", "ok")


@pytest.mark.long
def test_identities_without_their_key_come_from_a_running_minio_later(tmp_path, mc):
    def fill(store):
        fill_small(store)
        mc(store, ADD_READER)

    server = Server(tmp_path, stopped_volume(tmp_path, fill, settings=KMS).drives)
    other_key = {"MINIO_KMS_SECRET_KEY": f"main:{'A' * 43}="}
    assert_refused(server, {"does not open it": "import over S3 with --identities"}, **other_key)

    with server.serving("--accept-lost-settings", **other_key):
        assert "InvalidAccessKeyId" in rights(server.store, "ann")
        with serve_minio(tmp_path, KMS, drives=server.drives) as minio:
            done = sos(
                *("import", "--from", minio.endpoint, "--identities"),
                *("--admin", f"127.0.0.1:{server.admin_port}"),
                **minio.variables,
                SOS_ROOT_SECRET_KEY=server.store.secret_key,
            )
        assert done.returncode == 0, done.stdout + done.stderr
        assert can_only_read(server.store, "ann")


def filesystem_volume(directory, system_files):
    """Write a drive of MinIO's FS mode, for files that an installed MinIO does not produce."""
    drive = directory / "drive"
    (drive / "photos").mkdir(parents=True)
    (drive / "photos/cat").write_text("cat")
    layout = {"version": "1", "format": "fs", "id": "x", "fs": {"version": "2"}}
    for name, content in {"format.json": layout, **system_files}.items():
        path = drive / ".minio.sys" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content if isinstance(content, bytes) else json.dumps(content).encode())
        os.utime(path, (0, path.stat().st_mtime - 3600))
        if name.startswith("buckets/"):
            (drive / path.parent.name).mkdir(exist_ok=True)
    return Server(directory, [drive])


def event_rules(*rules):
    elements = (
        f"<QueueConfiguration><Queue>{arn}</Queue>"
        f"{''.join(f'<Event>s3:{event}</Event>' for event in events)}</QueueConfiguration>"
        for arn, *events in rules
    )
    return f"<NotificationConfiguration>{''.join(elements)}</NotificationConfiguration>".encode()


def test_accepted_losses_grant_nothing_and_are_replaced_once_sos_serves(tmp_path, mc, webhook):
    public = READ | {"Principal": "*"}
    unknown_deny = public | {"Effect": "Deny", "Condition": {"Unknown": {"aws:Referer": "a"}}}
    identities = {
        "users/ann/identity.json": b"{",
        "users/bob/identity.json": {"credentials": KEY},
        "users/limited/identity.json": account(),
        "users/orphan/identity.json": {"credentials": KEY},
        "policydb/users/orphan.json": {"policy": "deleted"},
        "policydb/sts-users/uid=eve.json": {"policy": "readonly"},
        "policies/newer/policy.json": {"Version": 2, "Policy": {}},
        "policies/invalid/policy.json": {"Statement": [{"Effect": "Perhaps"}]},
        "service-accounts/token/identity.json": account("bob", {"scope": "read"}),
        "service-accounts/ldap/identity.json": account("bob", {"ldapUser": "bob"}),
        "service-accounts/blank/identity.json": account("bob", {"sa-policy": "embedded-policy"}),
        "service-accounts/member/identity.json": account("bob", groups=["other"]),
        "service-accounts/of-root/identity.json": account("MINIOTESTROOT"),
    }
    files = {f"config/iam/{name}": content for name, content in identities.items()} | {
        "config/config.json": config("api", "root_access", "off"),
        "buckets/old/notification.xml": b"<Event>",
        "buckets/old/quota.json": b"{",
        "buckets/photos/.metadata.bin": bucket(
            NewXML=b"<New/>",
            PolicyConfigJSON=policy(public, unknown_deny).encode(),
            QuotaConfigJSON=b'{"quota": -1}',
            ReplicationConfigXML=b"<ReplicationConfiguration><Rule></Rule>",
            NotificationConfigXML=event_rules(
                ("arn:minio:sqs::App:kafka", "ObjectCreated:*"),
                ("arn:minio:sqs::App:redis", "ObjectCreated:*"),
                (ARN, "ObjectCreated:Post", "ObjectCreated:Copy"),
                (ARN, "ObjectRemoved:Delete", "ObjectRemoved:NoOP"),
            ),
        ),
    }
    later = (
        *("user 'ann'", "user 'limited'", "user 'uid=eve'", "policy 'newer'", "policy 'invalid'"),
        *("'token'", "'ldap'", "'blank'", "'member'", "root_access is off", "'NewXML'"),
        *("rules are damaged", "quota.json", "the quota was not", "omits statement 2"),
    )
    losses = dict.fromkeys(later, "once SOS serves") | {
        "user 'orphan'": "create that in MinIO",
        "no replication": "do without it",
        ":kafka": "MINIO_NOTIFY_KAFKA_BROKERS_App",
        ":redis": "MINIO_NOTIFY_WEBHOOK_ENDPOINT_NAME",
    }
    server = filesystem_volume(tmp_path, files)
    assert_refused(server, losses, **webhook)
    assert "[not MinIO's]" not in server.log

    with server.serving(**webhook, SOS_ACCEPT_LOST_SETTINGS="true") as s3:
        for name in ("ann", "limited", "orphan", "token", "ldap", "blank", "member", "of-root"):
            assert "InvalidAccessKeyId" in rights(server.store, name)
        assert server.status("/photos/cat") == 403
        rules = s3.get_bucket_notification_configuration(Bucket="photos")["QueueConfigurations"]
        assert [rule["Events"] for rule in rules] == [
            ["s3:ObjectCreated:Post", "s3:ObjectCreated:Copy"],
            ["s3:ObjectRemoved:Delete"],
        ]
        replacements = """
            mc admin user svcacct add store ann --access-key token --secret-key token-secret
            mc anonymous set download store/photos
            mc quota set store/old --size 1MiB
            mc event add store/old $ARN
        """
        mc(server.store, ADD_READER + replacements)
        assert all(can_only_read(server.store, name) for name in ("ann", "token"))
        assert server.status("/photos/cat") == 200


@pytest.mark.long
@pytest.mark.parametrize(
    ("path", "content", "causes"),
    [
        ("iam/bans/ann.json", {}, ["does not know the file", "what it defines"]),
        ("iam/groups/team/members.json", b"{", ["unreadable group", "group 'team':"]),
        ("config.json", config("identity_ldap", "server_addr", "ldap.test"), ["identity_ldap"]),
    ],
)
def test_file_that_could_restrict_anyone_withholds_every_user(path, content, causes, tmp_path, mc):
    files = {"config/iam/users/ann/identity.json": {"credentials": KEY}, f"config/{path}": content}
    server = filesystem_volume(tmp_path, files)
    assert_refused(server, dict.fromkeys(causes, "once SOS serves, you can create it again"))

    with server.serving("--accept-lost-settings"):
        assert "InvalidAccessKeyId" in rights(server.store, "ann")
        mc(server.store, ADD_READER)
        assert can_only_read(server.store, "ann")
