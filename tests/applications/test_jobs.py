"""Each application does its whole job with a key that reaches only its bucket."""

import json
import re
from contextlib import ExitStack, closing
from copy import replace
from dataclasses import dataclass

import boto3
import pytest
from botocore.config import Config

from tests.applications import leader_killer
from tests.applications.caddy import serve_caddy
from tests.applications.job import STEPS, start_job
from tests.applications.recipes import BUCKET, HOST, create_bucket_and_key, require
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import error_code, run_json, s3_client
from tests.support.faults.capabilities import needs
from tests.support.s3 import conversion, minio
from tests.support.s3.tls import make_signed_certificate

# The shared fork servers are outside the network namespace.
pytestmark = [
    needs("jail"),
    pytest.mark.new_interpreters,
    pytest.mark.long,
    pytest.mark.timeout(900),
]


@dataclass(frozen=True)
class Application:
    programs: tuple[str, ...]
    keeps: str = ""  # a pattern for the keys that the application never deletes


APPLICATIONS = {
    "pgbackrest": Application(("pgbackrest", "initdb")),
    "registry": Application(("docker-registry", "skopeo", "curl"), r".*/_layers/.*/link"),
    "gitea": Application(("gitea", "git", "git-lfs", "curl"), r"avatars/\w+"),
    "clickhouse": Application(("dvc",), r"backup/.*"),  # chDB is installed with DVC.
    "dvc": Application(("dvc", "git")),
    "s3fs": Application(("s3fs",)),
}
KILLS = {
    "store": leader_killer.in_upload,
    "change": leader_killer.before_completion_is_answered,
    "read_back": leader_killer.in_download,
    "clean_up": leader_killer.before_deletion_is_answered,
}


@pytest.fixture(params=APPLICATIONS)
def name(request):
    require(*APPLICATIONS[request.param].programs)
    return request.param


def leftovers(s3, name):
    """The keys that the application's clean-up should remove."""
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET)
    keys = [row["Key"] for page in pages for row in page.get("Contents", [])]
    return [key for key in keys if not re.fullmatch(APPLICATIONS[name].keeps, key)]


def test_job_on_one_node(name, tmp_path):
    authority, certificate, key = make_signed_certificate(tmp_path, HOST)
    flags = ["--s3-tls-cert", str(certificate), "--s3-tls-key", str(key)]
    with Cluster(tmp_path, count=1, flags=flags) as cluster:
        [node] = cluster.nodes
        node.s3_port = 443
        cluster.start()
        keys = create_bucket_and_key(node)
        s3 = boto3.Session(*keys, region_name="us-east-1").client(
            "s3", endpoint_url="https://127.0.0.1", verify=str(authority), config=Config(proxies={})
        )
        with closing(s3), start_job(name, tmp_path / "home", keys, authority) as job:
            if name == "clickhouse":
                job.run("finish_every_download")  # The run on three nodes keeps the defaults.
            job.run("store", "change", "read_back")
            assert leftovers(s3, name)
            job.run("clean_up")

            assert leftovers(s3, name) == []
            assert "Uploads" not in s3.list_multipart_uploads(Bucket=BUCKET)
            answers = re.findall(r"^sos_s3_requests_total{.*", node.admin("/metrics")[1], re.M)
            assert answers
            assert [line for line in answers if not re.search(r'status="(2..|404)"', line)] == []
            run_json(node, "bucket", "create", "other")
            assert error_code(s3.list_objects_v2, Bucket="other") == "AccessDenied"


def test_job_while_the_leader_is_killed_in_every_step(name, tmp_path):
    with Cluster(tmp_path, flags=["--trusted-proxies", "127.0.0.1"]) as cluster:
        cluster.start()
        keys = create_bucket_and_key(cluster.leader())
        with (
            closing(leader_killer.LeaderKiller(cluster)) as killer,
            serve_caddy(tmp_path, killer.ports.values()) as authority,
            start_job(name, tmp_path / "home", keys, authority) as job,
        ):
            for step in STEPS:
                with killer.killing(KILLS[step]):
                    job.run(step)

        assert leftovers(s3_client(cluster.leader()), name) == []


def create_minio_bucket_and_key(store, home):
    keys = ("app", "secret-of-the-app")
    resources = [f"arn:aws:s3:::{BUCKET}", f"arn:aws:s3:::{BUCKET}/*"]
    statement = {"Effect": "Allow", "Action": "s3:*", "Resource": resources}
    policy = {"Version": "2012-10-17", "Statement": [statement]}
    (home / "policy.json").write_text(json.dumps(policy))
    script = f"""
        mc alias set old {store.endpoint} {store.access_key} {store.secret_key}
        mc mb old/{BUCKET} old/other
        mc admin user add old {keys[0]} {keys[1]}
        mc admin policy create old one-bucket policy.json
        mc admin policy attach old one-bucket --user {keys[0]}
    """
    minio.run_script(script, home, {})
    return keys


@pytest.mark.parametrize("name", ["pgbackrest", "gitea"], indirect=True)
def test_job_continues_after_conversion_from_minio(name, tmp_path):
    """The application keeps running, with the address and the key that it had for MinIO."""
    require(str(minio.PROGRAM))
    drives = [tmp_path / "drive"]
    server = conversion.Server(tmp_path, drives)
    with ExitStack() as stack:
        with minio.serve_minio(tmp_path, drives=drives, port=server.port) as store:
            keys = create_minio_bucket_and_key(store, tmp_path)
            caddy = serve_caddy(tmp_path, [store.port], health_uri="/minio/health/live")
            authority = stack.enter_context(caddy)
            job = stack.enter_context(start_job(name, tmp_path / "home", keys, authority))
            job.run("store")
            assert leftovers(store.client(), name)

        with server.serving():
            job.run("change", "read_back", "clean_up")

            s3 = replace(store, access_key=keys[0], secret_key=keys[1]).client()
            assert leftovers(s3, name) == []
            assert error_code(s3.list_objects_v2, Bucket="other") == "AccessDenied"
