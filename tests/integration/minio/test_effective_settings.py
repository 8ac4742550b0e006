"""A conversion follows the settings that the real MinIO applies, wherever they are set."""

import json
import shlex
import shutil
from copy import replace

import pytest

from sos.config.loader import load
from sos.config.minio_settings import Target
from tests.support.cluster.nodes import Cluster, free_ports
from tests.support.cluster.objects import until
from tests.support.cluster.webhooks import Receiver
from tests.support.s3.conversion import (
    LOCAL_KEYS,
    Server,
    fill_with_keys,
    mc,
    named_keys,
    sos,
    stopped_volume,
    working_keys,
)
from tests.support.s3.directory import serve_directory
from tests.support.s3.imports import import_report
from tests.support.s3.minio import request
from tests.support.s3.minio_volumes import NEWEST, RELEASES, put_system_files
from tests.support.samples.minio_system import stored_config

pytestmark = pytest.mark.timeout(600)

LDAP = {"MINIO_IDENTITY_LDAP_SERVER_ADDR": "127.0.0.1:1"}


def plan_findings(server, **variables):
    return json.loads(server.run("plan", "--json", **variables).stdout)["findings"]


def to_accept(findings):
    return sorted(finding["message"] for finding in findings if finding["needs_acceptance"])


@pytest.mark.parametrize(
    ("release", "place"),
    [
        (NEWEST, "variables"),
        pytest.param(NEWEST, "stored", marks=pytest.mark.long),
        *(pytest.param(release, "file", marks=pytest.mark.long) for release in RELEASES),
    ],
)
def test_keys_that_ldap_locked_out_do_not_work_after_a_conversion(tmp_path, release, place):
    """Old releases still accept local keys, but their volumes look the same."""
    accepted = {"of-root"} if release >= "2024.12" else LOCAL_KEYS
    with serve_directory() as ldap:
        variables = {f"MINIO_IDENTITY_LDAP_{key.upper()}": text for key, text in ldap.items()}
        if place == "file":
            lines = "".join(f"{name}={text}\n" for name, text in variables.items())
            (tmp_path / "minio.env").write_text(lines)
            variables = {"MINIO_CONFIG_ENV_FILE": str(tmp_path / "minio.env")}
        elif place == "stored":
            variables = {}

        def fill(store):
            fill_with_keys(store, tmp_path)
            assert working_keys(store) == LOCAL_KEYS
            if place == "stored":
                pairs = shlex.join(f"{key}={text}" for key, text in ldap.items())
                mc(store, tmp_path, f"mc idp ldap add store {pairs}")

        def observe(store):
            until(lambda: working_keys(store) == accepted, "MinIO has loaded its keys", 60)

        stopped_volume(tmp_path, fill, release)
        server = Server(
            tmp_path, stopped_volume(tmp_path, observe, release, settings=variables).drives
        )

    of_ann, ann = to_accept(plan_findings(server, **variables))
    assert of_ann.startswith("service account 'of-ann'")
    assert ann.startswith("user 'ann'")
    assert "locks out local users" in ann
    assert "SOS_ACCEPT_LOST_SETTINGS=true" in server.refusal(**variables)
    with server.serving("--accept-loss", **variables):
        assert ann in server.log
        assert working_keys(server.store) == {"of-root"}
        mc(server.store, tmp_path, "mc admin user add store ann another-secret")
        assert "converted-keys" not in server.doctor("--json").stdout


@pytest.mark.parametrize("release", [NEWEST, pytest.param("2024.02", marks=pytest.mark.long)])
def test_import_from_a_running_minio_leaves_out_the_keys_that_ldap_locks_out(tmp_path, release):
    accepted = {"of-root"} if release == NEWEST else LOCAL_KEYS
    with serve_directory() as ldap, Cluster(tmp_path / "sos", count=1) as cluster:
        cluster.start()
        (node,) = cluster.nodes

        def run_import(store):
            until(lambda: working_keys(store) == accepted, "MinIO has loaded its keys", 60)
            report = import_report(node, store.endpoint, store.variables, "photos", "--identities")
            assert working_keys(replace(store, port=node.s3_port)) == accepted
            assert ("locks out local users" in str(report)) == (release == NEWEST)

        variables = {f"MINIO_IDENTITY_LDAP_{key.upper()}": text for key, text in ldap.items()}
        stopped_volume(tmp_path, lambda store: fill_with_keys(store, tmp_path), release)
        stopped_volume(tmp_path, run_import, release, settings=variables)


def test_interrupted_conversion_does_not_keep_keys_that_ldap_locks_out(tmp_path):
    written = stopped_volume(tmp_path, lambda store: fill_with_keys(store, tmp_path))
    server = Server(tmp_path, written.drives)
    server.kill_at("convert.before_finish")

    assert "began without identity_ldap" in server.refusal("--accept-loss", **LDAP)
    (written.drives[0] / ".sos").rename(tmp_path / "aside")
    assert server.advice("mv")
    with server.serving("--accept-loss", **LDAP):
        assert working_keys(server.store) == {"of-root"}


def test_keys_of_a_conversion_without_ldap_are_named_also_after_a_restore(tmp_path):
    (drive,) = stopped_volume(tmp_path, lambda store: fill_with_keys(store, tmp_path)).drives
    server = Server(tmp_path, [drive])
    with server.serving():
        mc(server.store, tmp_path, "mc admin user add store later later-secret")

    plan = server.run("plan", "--json", **LDAP).stdout
    assert "will not work" not in plan
    (warning,) = (text for text in json.loads(plan)["warnings"] if "work in SOS" in text)
    backup, restored = tmp_path / "backup", tmp_path / "restored"
    passphrase = {"SOS_BACKUP_PASSPHRASE": "a long passphrase for a test"}
    with server.serving(**LDAP):
        assert warning in server.log
        assert named_keys(server) == {"ann", "of-ann"}
        assert working_keys(server.store) == LOCAL_KEYS
        done = sos("backup", "create", backup, "--data", drive, **passphrase)
        assert done.returncode == 0, done

    done = sos("restore", backup, "--data", restored, **passphrase)
    assert done.returncode == 0, done
    server.drives = [restored]
    with server.serving(**LDAP):
        mc(server.store, tmp_path, "mc admin user add store latest latest-secret")
        assert named_keys(server) == {"ann", "of-ann"}
        assert working_keys(server.store) == LOCAL_KEYS


def allows_origin(store, origin):
    headers = {"Origin": origin, "Access-Control-Request-Method": "GET"}
    reply = request(store.port, "OPTIONS", "/photos/cat", headers=headers)
    return reply.getheader("Access-Control-Allow-Origin") == origin


def observed(store):
    region = store.client().get_bucket_location(Bucket="photos")["LocationConstraint"]
    return region, [origin for origin in "ab" if allows_origin(store, f"https://{origin}.test")]


def test_stored_region_origins_and_webhook_outlast_the_cleanup(tmp_path):
    def configure(store):
        fill_with_keys(store, tmp_path)
        script = f"""
            mc admin config set store notify_webhook:App endpoint={receiver.url}
            mc admin config set store api cors_allow_origin=https://a.test
        """
        mc(store, tmp_path, script)

    def add_rule(store):
        script = """
            mc event add store/photos arn:minio:sqs::App:webhook --event put
            mc admin config set store site region=eu-west-3
        """
        mc(store, tmp_path, script)

    with Receiver() as receiver:
        stopped_volume(tmp_path, configure)
        (drive,) = stopped_volume(tmp_path, add_rule).drives
        server = Server(tmp_path, [drive])
        with_key = to_accept(plan_findings(server, SOS_MASTER_KEY="a" * 64))
        assert "set MINIO_NOTIFY_WEBHOOK_ENABLE_App=on" in "".join(with_key)

        with server.serving():
            assert "[lost" not in server.log
            assert "MINIO_API_CORS_ALLOW_ORIGIN" in server.log
            assert observed(server.store) == ("eu-west-3", ["a"])
            assert server.run("cleanup").returncode == 0
        assert not (drive / ".minio.sys").exists()

        with server.serving() as s3:
            assert observed(server.store) == ("eu-west-3", ["a"])
            s3.put_object(Bucket="photos", Key="dog")
            receiver.wait_for("dog")

    overrides = {
        "MINIO_API_CORS_ALLOW_ORIGIN": "https://b.test",
        "MINIO_NOTIFY_WEBHOOK_ENABLE_App": "off",
    }
    with server.serving(**overrides):
        assert observed(server.store) == ("eu-west-3", ["b"])
        assert "removed the webhook App" in server.log


def test_every_drive_survives_a_start_that_removes_webhooks(tmp_path):
    # Each drive removes the same webhooks, so with many of them one drive is always too late.
    server = Server(tmp_path, [tmp_path / f"drive{number}" for number in range(4)])
    nowhere = f"http://127.0.0.1:{free_ports(1)[0]}"
    variables = {}
    for number in range(60):
        variables[f"MINIO_NOTIFY_WEBHOOK_ENABLE_app{number}"] = "on"
        variables[f"MINIO_NOTIFY_WEBHOOK_ENDPOINT_app{number}"] = nowhere
    with server.serving(**variables):
        until(lambda: server.log.count('"core.ready"') == 4, "every drive", 60)

    with server.serving():
        until(lambda: server.log.count('"core.ready"') == 4, "every drive", 60)
        assert "drive.stopped" not in server.log
        assert "removed the webhook app59" in server.log


def test_restore_keeps_the_origins_and_names_the_settings_that_it_lacks(tmp_path):
    def configure(store):
        fill_with_keys(store, tmp_path)
        script = f"""
            mc admin config set store notify_webhook:App endpoint={receiver.url} auth_token=hidden
            mc admin config set store api cors_allow_origin=https://a.test
        """
        mc(store, tmp_path, script)

    def back_up_and_restore(name, **variables):
        backup = tmp_path / f"backup-{name}"
        with server.serving(**variables):
            done = sos("backup", "create", backup, "--data", server.drives[0], "--no-encryption")
            assert done.returncode == 0, done
        (manifest,) = (backup / "manifests").iterdir()
        assert b"hidden" not in manifest.read_bytes()
        done = sos("restore", backup, "--data", tmp_path / name, "--json")
        found = json.loads(done.stdout)["protection_differences"]
        return {(row["aspect"], row["consequence"]): row["message"] for row in found}

    with Receiver() as receiver:
        (drive,) = stopped_volume(tmp_path, configure).drives
        server = Server(tmp_path, [drive])
        found = back_up_and_restore("restored")
    assert ("cors", "more_open") not in found
    assert "MINIO_NOTIFY_WEBHOOK_AUTH_TOKEN_App" in found["minio_settings", "other"]

    server.drives = [tmp_path / "restored"]
    with server.serving():
        assert observed(server.store)[1] == ["a"]
    back_up_and_restore("other", MINIO_API_CORS_ALLOW_ORIGIN="https://b.test")
    server.drives = [tmp_path / "other"]
    with server.serving():
        assert observed(server.store)[1] == ["b"]

    (tmp_path / "other/minio-settings").write_text("{")
    assert "cannot read the restored settings" in server.refusal()


def test_restore_keeps_an_issuer_off_that_a_stored_setting_turned_off(tmp_path):
    drive = tmp_path / "drive1"
    stored = stored_config({Target("identity_openid"): {"enable": "off"}})
    files = {"config/config.json": json.dumps(stored["config.json"])}
    stopped_volume(tmp_path, lambda store: put_system_files(store, drive, files))
    server = Server(tmp_path, [drive])
    backup = tmp_path / "backup"
    issuer = {
        "MINIO_APPLY_OPENID": "on",
        "MINIO_IDENTITY_OPENID_CONFIG_URL": f"http://127.0.0.1:{free_ports(1)[0]}/issuer",
        "MINIO_IDENTITY_OPENID_CLIENT_ID": "app",
    }
    with server.serving(**issuer):
        assert sos("backup", "create", backup, "--data", drive, "--no-encryption").returncode == 0
    server.drives = [tmp_path / "restored"]
    assert sos("restore", backup, "--data", *server.drives).returncode == 0

    assert "OPENID" not in server.run("plan").stdout
    assert "CONFIG_URL has no HTTPS" not in server.run("plan", **issuer).stdout
    enabled = server.run("plan", **issuer, MINIO_IDENTITY_OPENID_ENABLE="on")
    assert "CONFIG_URL has no HTTPS" in enabled.stdout


def test_origins_bind_a_restored_bucket_every_host_and_every_drive(tmp_path):
    server = Server(tmp_path, [tmp_path / "original"])
    backup = tmp_path / "backup"
    with server.serving(MINIO_API_CORS_ALLOW_ORIGIN="https://a.test") as s3:
        s3.create_bucket(Bucket="photos")
        done = sos("backup", "create", backup, "--data", server.drives[0], "--no-encryption")
        assert done.returncode == 0, done

    server.drives = [tmp_path / "another"]
    with server.serving():
        admin = f"--admin=127.0.0.1:{server.admin_port}"
        secret = {"SOS_ROOT_SECRET_KEY": server.store.secret_key}
        done = sos("restore", backup, "--bucket=photos", "--into=photos", admin, **secret)
        assert done.returncode == 0, done
        assert observed(server.store)[1] == ["a"]

    assert sos("restore", backup, "--data", tmp_path / "host").returncode == 0
    config = load({"data": str(tmp_path / "host"), "s3-compat": "minio"}, environment={})
    assert config.s3.cors_origins == ("https://a.test",)
    server.drives = [
        f"http://127.0.0.1:{server.port}{tmp_path}/host",
        f"http://127.0.0.2:{server.admin_port}/data",
    ]
    assert "MINIO_API_CORS_ALLOW_ORIGIN=https://a.test on every host" in server.refusal()

    server = Server(tmp_path, [tmp_path / f"drive{number}" for number in range(3)])
    flags = [f"--data={drive}" for drive in server.drives]
    listen = f"--listen=127.0.0.1:{server.port + 2}"
    done = sos("restore", backup, *flags, listen, SOS_GATEWAYS="1", SOS_TEST_MODE="1")
    assert done.returncode == 0, done
    with server.serving():
        assert observed(server.store)[1] == ["a"]
    shutil.rmtree(server.drives[0])
    with server.serving():
        assert observed(server.store)[1] == ["a"]


def test_import_from_drives_leaves_out_keys_that_ldap_locks_out(tmp_path):
    (drive,) = stopped_volume(tmp_path, lambda store: fill_with_keys(store, tmp_path)).drives
    server = Server(tmp_path, [data := tmp_path / "new"])
    with server.serving():
        login = {"MINIO_ROOT_USER": server.store.access_key}
        done = sos("import", "--from", drive, "--identities", "--data", data, **login, **LDAP)
        assert done.returncode == 1, done
        assert working_keys(server.store) == {"of-root"}


def test_store_without_a_trace_of_a_conversion_names_every_user(tmp_path):
    """An import or a restored conversion by 0.7.0 looks the same."""
    server = Server(tmp_path, [tmp_path / "new"])
    with server.serving(**LDAP):
        assert named_keys(server) == set()
        mc(server.store, tmp_path, "mc admin user add store ann ann-secret")
        assert named_keys(server) == {"ann"}
        assert "may stem from MinIO" in server.doctor().stdout


def test_stored_issuer_and_protection_count_like_their_variables(tmp_path):
    (drive,) = stopped_volume(tmp_path, lambda store: fill_with_keys(store, tmp_path)).drives
    server = Server(tmp_path, [drive])
    url = "http://127.0.0.1:1/.well-known/openid-configuration"
    issuer = {"config_url": url, "client_id": "sos"}
    variables = {f"MINIO_IDENTITY_OPENID_{key.upper()}": text for key, text in issuer.items()}
    by_variables = json.loads(server.run("plan", "--json", **variables).stdout)
    assert "MINIO_APPLY_OPENID=on" in "".join(by_variables["warnings"])
    assert "weaken security" in server.refusal(MINIO_AUDIT_WEBHOOK_ENABLE_log="on")

    # MinIO would contact these services before it stores them.
    stored = {
        Target("identity_openid"): issuer,
        Target("audit_webhook", "log"): {"enable": "on", "endpoint": "http://127.0.0.1:1"},
    }
    files = {"config/config.json": json.dumps(stored_config(stored)["config.json"])}
    stopped_volume(tmp_path, lambda store: put_system_files(store, drive, files))
    by_keys = json.loads(server.run("plan", "--json").stdout)
    assert by_keys["warnings"] == by_variables["warnings"]
    (protection,) = to_accept(by_keys["findings"])
    assert "'audit_webhook:log'" in protection
    assert protection in server.refusal()
    with server.serving("--accept-lost-settings", MINIO_APPLY_OPENID="on"):
        assert "127.0.0.1:1" in sos("issuer", "list", "--json", "--data", drive).stdout
