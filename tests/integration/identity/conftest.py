"""One node that the identity tests share, and boto3 clients for it."""

import json
import shlex
import sys
import uuid
from functools import partial

import pytest
from click.testing import CliRunner

from sos.cli.commands import run
from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.identity import aws_client
from tests.support.cluster.nodes import ROOT_SECRET_KEY, Cluster


@pytest.fixture(scope="package")
def shared_cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("identity"), count=1) as running:
        with FORK_SERVERS.used():
            running.start()
        yield running


@pytest.fixture(scope="package")
def node(shared_cluster):
    return shared_cluster.nodes[0]


@pytest.fixture(scope="module")
def connect(node):
    """``connect(service, credentials)`` returns a client, as ``aws_client`` does."""
    return partial(aws_client, node)


@pytest.fixture(scope="module")
def iam(connect):
    return connect("iam")


@pytest.fixture(scope="module")
def sts(connect):
    return connect("sts")


@pytest.fixture(scope="module")
def s3(connect):
    return connect("s3")


@pytest.fixture
def name():
    """A new name that suits a bucket, a user, a group, a role and a policy."""
    return f"t-{uuid.uuid4().hex[:12]}"


@pytest.fixture
def sos(node, monkeypatch, tmp_path):
    """Runs a command line in this process, checks its exit code, and returns what it printed."""
    monkeypatch.setenv("SOS_ADMIN", f"127.0.0.1:{node.admin_port}")
    monkeypatch.setenv("SOS_ROOT_SECRET_KEY", ROOT_SECRET_KEY)
    monkeypatch.chdir(tmp_path)

    def command(line, *, code=0, stdin=None):
        monkeypatch.setattr(sys, "argv", ["sos", *shlex.split(line, comments=True)])
        with CliRunner().isolation(input=stdin) as (stdout, _, both):
            with pytest.raises(SystemExit) as ended:
                run()
            sys.stderr.flush()
            printed = both.getvalue().decode()
            assert ended.value.code == code, printed
            return json.loads(stdout.getvalue()) if "--json" in line else printed

    return command
