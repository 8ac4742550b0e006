"""Creates access keys and rotates the root key with `sos key`."""

import json
from typing import Any

import boto3
from botocore.config import Config
from click.testing import CliRunner

from sos.cli.commands import sos
from sos.config.root_keys_file import RootPair
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import run_process

ROOT = {"SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY}
FIRST = RootPair(ROOT_ACCESS_KEY, ROOT_SECRET_KEY)


def client(cluster: Cluster, node: int, access: str, secret: str) -> Any:
    return boto3.client(
        "s3",
        endpoint_url=cluster.nodes[node].endpoint,
        aws_access_key_id=access,
        aws_secret_access_key=secret,
        region_name="us-east-1",
        config=Config(
            signature_version="s3v4",
            s3={"addressing_style": "path"},
            retries={"max_attempts": 0},
        ),
    )


def key_command(cluster: Cluster, node: int, *arguments: str) -> Any:
    admin = f"127.0.0.1:{cluster.nodes[node].admin_port}"
    done = run_process(["key", *arguments, "--admin", admin, "--json"], **ROOT)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def create_key(cluster: Cluster, *arguments: str) -> tuple[str, str]:
    document = key_command(cluster, 0, "create", *arguments)
    return document["access_key"], document["secret_key"]


def run(node, words, **variables):
    environment = dict.fromkeys(("SOS_ROOT_SECRET_KEY", "SOS_CLUSTER_KEY")) | variables
    arguments = [*words.split(), "--admin", f"127.0.0.1:{node.admin_port}"]
    return CliRunner().invoke(sos, arguments, env=environment)


def rotate(node, flags="", **variables):
    done = run(node, f"key rotate-root --json {flags}", **variables)
    assert done.exit_code == 0, done.stderr
    return RootPair(**json.loads(done.stdout))
