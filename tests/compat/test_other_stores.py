"""Backup and import as clients of a real MinIO: profiles, a real proxy, and special buckets."""

import json
import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import boto3
import pytest
from botocore.config import Config

from tests.support.cluster import backups
from tests.support.cluster.nodes import READY_S, Cluster, free_ports
from tests.support.cluster.objects import content, delete_ok, make_bucket, put_ok, until
from tests.support.s3.minio import PROGRAM, serve_minio
from tests.support.s3.tls import make_signed_certificate

SEARCHED = os.pathsep.join([*os.get_exec_path(), str(Path(sys.executable).parent)])
NO_KEYS = {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("node"), count=1) as cluster:
        cluster.start()
        make_bucket(cluster.nodes[0])
        put_ok(cluster.nodes[0], "kept", content("kept", 400_000))
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    if not PROGRAM.exists():
        pytest.skip("MinIO is not installed: run python3 scripts/clients.py --install")
    with serve_minio(tmp_path_factory.mktemp("minio"), {"MINIO_DOMAIN": "store.test"}) as server:
        server.client().create_bucket(Bucket="backups")
        yield server


@pytest.fixture
def proxy(store, tmp_path):
    """The URL and the log of a proxy with a password, which alone can reach store.test."""
    program = shutil.which("tinyproxy", path=SEARCHED) or pytest.skip("needs tinyproxy")
    (port,) = free_ports(1)
    config, log = tmp_path / "proxy.conf", tmp_path / "proxy.log"
    config.write_text(f"""\
Listen 127.0.0.1
Port {port}
MaxClients 100
LogLevel Connect
BasicAuth user hidden
Upstream http 127.0.0.1:{store.port} "store.test"
Upstream http 127.0.0.1:{store.port} ".store.test"
""")

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    command = [program, "-d", "-c", config]
    with log.open("w") as output, subprocess.Popen(command, stdout=output) as process:
        try:
            until(is_listening, "the proxy listens", READY_S)
            yield f"http://user:hidden@127.0.0.1:{port}", log
        finally:
            process.kill()


def sos(variables, *words, code=0):
    done = backups.run(*words, variables=variables)
    assert done.returncode == code, done
    return done


def test_profile_with_virtual_hosts_behind_a_proxy(node, store, proxy, tmp_path):
    url, log = proxy
    (tmp_path / "config").write_text(f"""\
[profile old]
aws_access_key_id = {store.access_key}
aws_secret_access_key = {store.secret_key}
endpoint_url = http://store.test:9000
s3 =
  addressing_style = virtual
""")
    profile = {"AWS_PROFILE": "old", "AWS_CONFIG_FILE": str(tmp_path / "config")}
    variables = NO_KEYS | profile | {"http_proxy": url}

    sos(variables, "backup", "create", "s3://backups/a b", *backups.admin(node))
    sos(variables, "backup", "verify", "s3://backups/a b")
    source = ("--from", "http://store.test:9000", "--bucket", "backups")
    sos(variables, "import", *source, *backups.admin(node))

    assert "PUT http://backups.store.test:9000/a%20b/config" in log.read_text()
    assert f":{node.admin_port}" not in log.read_text()
    variables["http_proxy"] = url.replace("hidden", "hiddenly")
    message = sos(variables, "backup", "list", "s3://backups/a b", code=1).stderr
    assert "the proxy answered with the status 40" in message
    assert "hidden" not in message


def test_private_authority_through_a_tunnel(node, proxy, tmp_path):
    url, log = proxy
    authority, certificate, key = make_signed_certificate(tmp_path, "store.test")
    flags = ("--s3-tls-cert", str(certificate), "--s3-tls-key", str(key))
    with Cluster(tmp_path, count=1, flags=flags) as cluster:
        cluster.start()
        (other,) = cluster.nodes
        backups.succeed("bucket", "create", "backups", *backups.admin(other))
        variables = {"HTTPS_PROXY": url, "AWS_ENDPOINT_URL": f"https://127.0.0.1:{other.s3_port}"}
        create = ("backup", "create", "s3://backups", *backups.admin(node))

        assert "AWS_CA_BUNDLE" in sos(variables, *create, code=1).stderr
        sos(variables | {"AWS_CA_BUNDLE": str(authority)}, *create)

    assert f"CONNECT 127.0.0.1:{other.s3_port}" in log.read_text()


def test_bucket_in_the_endpoint_is_refused(node, store):
    create = ("backup", "create", "s3://mistake", "--endpoint", f"{store.endpoint}/backups")
    refused = sos(store.variables, *create, *backups.admin(node), code=2)
    assert "remove the bucket's name" in refused.stderr
    assert not store.client().list_objects_v2(Bucket="backups", Prefix="mistake")["KeyCount"]


def temporary_keys(store, actions, directory):
    """Return the variables for a profile whose process prints session keys for ``actions``."""
    sts = boto3.client(
        "sts",
        endpoint_url=store.endpoint,
        aws_access_key_id=store.access_key,
        aws_secret_access_key=store.secret_key,
        region_name="us-east-1",
        config=Config(proxies={}),
    )
    statement = {"Effect": "Allow", "Action": actions, "Resource": "arn:aws:s3:::*"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    role = sts.assume_role(RoleArn="arn:minio:iam:::role/any", RoleSessionName="any", Policy=policy)
    (directory / "keys").write_text(json.dumps({"Version": 1, **role["Credentials"]}, default=str))
    (directory / "config").write_text(f"[default]\ncredential_process = cat {directory}/keys")
    return NO_KEYS | {"AWS_CONFIG_FILE": str(directory / "config")}


def test_versioned_bucket_and_keys_that_cannot_delete(node, store, tmp_path):
    s3 = store.client()
    s3.create_bucket(Bucket="guarded")
    s3.put_bucket_versioning(Bucket="guarded", VersioningConfiguration={"Status": "Enabled"})
    append_only = temporary_keys(store, ["s3:GetObject", "s3:PutObject", "s3:ListBucket"], tmp_path)
    place = ("s3://guarded", "--endpoint", store.endpoint)
    prune = ("backup", "prune", *place, "--keep-last", 1, "--json")

    put_ok(node, "dropped", content("dropped", 3_000_000))
    sos(append_only, "backup", "create", *place, *backups.admin(node))
    delete_ok(node, "dropped")
    sos(append_only, "backup", "create", *place, *backups.admin(node))

    assert "permission to delete" in sos(append_only, *prune, code=1).stderr
    for done in (sos(append_only, *prune, "--dry-run"), sos(store.variables, *prune)):
        summary = json.loads(done.stdout)
        assert summary["freed_bytes"] == 0
        assert summary["retained_bytes"] > 2_900_000
        assert "lifecycle rule" in done.stderr
    assert not s3.list_objects_v2(Bucket="guarded", Prefix="locks/")["KeyCount"]
    sos(append_only, "backup", "verify", *place)
