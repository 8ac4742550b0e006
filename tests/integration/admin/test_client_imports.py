"""A command that only talks to a running store loads none of the server."""

import json
import os
import subprocess
import sys

import pytest

from sos.cli.commands import _LAZY
from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.identity import allow, policy
from tests.support.cluster.nodes import REPOSITORY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import s3_client

# These run a node, read its directory or move its data. Every other command is a client.
LOCAL_COMMANDS = {
    *("serve", "config", "demo", "minio", "verify", "rejoin", "recover"),
    *("backup", "restore", "import", "prove", "bench"),
}
SERVER = {
    *("sos.blob", "sos.catalog", "sos.cluster", "sos.console", "sos.iam", "sos.link", "sos.minio"),
    *("sos.mirror", "sos.node", "sos.peer", "sos.raft", "sos.s3", "sos.service", "sos.workers"),
    *("aiohttp", "awscrt", "joserfc", "lmdb", "prometheus_client", "pysyncobj", "uvloop"),
    "sos.config.model",
    "botocore",  # Only a profile needs it.
}
# A command loads these only to parse XML, show progress or send an S3 request.
XML = "lxml"
PROGRESS = "rich.console"
S3_CLIENT = "asyncio"
RUN_COMMAND = """
import sys
from sos.cli.commands import run
path = sys.argv.pop(1)
try:
    run()
finally:
    with open(path, "w") as file:
        print(*sys.modules, file=file)
"""
LOAD_COMMANDS = """
import sys, click
from sos.cli.commands import sos
assert all(sos.get_command(click.Context(sos), name) for name in sys.argv[1:])
print(*sys.modules)
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("node"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture(params=["directory", "keys"])
def run(request, node, tmp_path):
    """Return a function that runs a command in a new interpreter, and checks what it has loaded."""
    variables = {"SOS_DATA": str(node.data)}
    if request.param == "keys":
        variables = {
            "SOS_ADMIN": f"127.0.0.1:{node.admin_port}",
            "AWS_ENDPOINT_URL": node.endpoint,
            "AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY,
        }
    variables |= {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "PYTHONPATH": str(REPOSITORY)}

    def run(line, *allowed, given="", is_signed=True):
        words = line.format(name=request.param).split()
        command = [sys.executable, "-c", RUN_COMMAND, tmp_path / "modules", *words]
        done = subprocess.run(
            command, env=variables, input=given, capture_output=True, text=True, timeout=60
        )
        assert done.returncode == 0, done
        loaded = set((tmp_path / "modules").read_text().split())
        assert "sos.net.http_connection" in loaded
        assert not loaded & (SERVER | {XML, PROGRESS, S3_CLIENT}) - set(allowed), line
        assert is_signed or "cryptography" not in loaded, line
        return done.stdout + done.stderr

    return run


def test_every_client_command_is_imported_without_the_server():
    assert set(_LAZY) > LOCAL_COMMANDS
    command = [sys.executable, "-c", LOAD_COMMANDS, *_LAZY.keys() - LOCAL_COMMANDS]

    loaded = set(subprocess.check_output(command, cwd=REPOSITORY, text=True, timeout=60).split())

    assert "sos.cli.operations.status" in loaded
    assert not loaded & (SERVER | {XML})


def test_node_starts_without_botocore(tmp_path, monkeypatch):
    monkeypatch.setattr(FORK_SERVERS, "are_used", False)  # A fork ignores PYTHONPATH.
    (tmp_path / "botocore.py").write_text("raise SystemExit('botocore was imported')")
    (tmp_path / "config").write_text("[profile p]\nregion = r")
    variables = {"AWS_PROFILE": "p", "AWS_CONFIG_FILE": str(tmp_path / "config")}
    variables["PYTHONPATH"] = f"{tmp_path}:{REPOSITORY}"
    with Cluster(tmp_path / "node", count=1, environment=variables) as cluster:
        cluster.start()
        s3_client(cluster.nodes[0]).create_bucket(Bucket="served")


def test_commands_on_buckets_load_no_server(run):
    run("bucket create {name}", S3_CLIENT)
    run("snapshot create {name} first", S3_CLIENT)

    assert "first" in run("snapshot list {name}", S3_CLIENT, is_signed=False)
    assert "private" in run("bucket list", S3_CLIENT)
    assert "versioning" in run("bucket show {name}", S3_CLIENT)
    assert "after 9d" in run("bucket expiry set {name} --objects 9d --yes", S3_CLIENT, XML)


def test_commands_on_identities_load_no_server(run):
    resources = ["arn:aws:s3:::logs/*", "arn:aws:s3:::Old_Bucket/*"]
    document = policy(allow("s3:DeleteObject", resources, Effect="Deny"))

    run("user create user-{name}")

    assert "user-" in run("user list")
    assert ROOT_ACCESS_KEY in run("key list")
    for command in ("policy create {name}", "policy set {name}", "user set-policy user-{name} p"):
        output = run(f"{command} -", given=document)
        assert output.count("warning: The Deny in statement 1 can never match") == 1


def test_commands_on_the_cluster_load_no_server(run):
    assert "objects" in run("status", is_signed=False)
    assert json.loads(run("mirror list --json", S3_CLIENT)) is not None
    assert "n1" in run("member list", PROGRESS)
    run("doctor", PROGRESS)
