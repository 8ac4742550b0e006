"""The commands of this release and of 0.9.0 read the replies of each other's nodes."""

import re
import subprocess
import sys
from functools import partial

import pytest

from tests.support.cluster.nodes import ROOT_SECRET_KEY
from tests.support.cluster.operator import clean_environment, run, s3_client
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.release.upgrades import site

TIME = r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d[+-]\d\d:\d\d"
EXPECTED = {
    "status": r"\Ahealthy  1 object, 5 B used",
    "status --verbose": "n1@.* term ",
    "member list": "leader",
    "cluster show": "erasure: off",
    "cluster set replicas all": "already had",
    "cluster set erasure off": "already had",
    "cluster raise-level --yes": "already had",
    "disk list": "active",
    "scrub --now": TIME,
    "compact": "n1: the catalog",
    "account create team": "account team",
    "account list": "team",
    "key create --expires 1d": "secret key ",
    "key list": f"until {TIME}",
    "encryption show": "is off",
    "bucket quota photos --objects 7": "1 of 7 objects",
    "bucket public photos": "everyone can read",
    "bucket private photos": "is private",
    "bucket erasure photos disable": "off, except",
    "bucket list": "photos",
    "bucket show photos": f"created +{TIME}",
    "bucket changes show photos": f"from {TIME} to {TIME}",
    "lifecycle pause photos": f"since {TIME}",
    "webhook create hook http://127.0.0.1:1/": "signing secret",
    "webhook list": "hook",
    "webhook delete hook --yes": "hook",
    "mirror list": "no mirrors",
    "bucket delete photos --force --yes": "with 1 object",
}


def run_released(tree, node, *words):
    """Return the output of the `sos` in ``tree``."""
    command = [sys.executable, "-m", "sos", *words, "--admin", f"{node.host}:{node.admin_port}"]
    environment = clean_environment(SOS_ROOT_SECRET_KEY=ROOT_SECRET_KEY)
    return subprocess.check_output(command, cwd=tree, env=environment, text=True)


def run_current(node, *words):
    done = run(node, *words)
    assert done.exit_code == 0, (words, done.output)
    return done.stdout


@pytest.mark.timeout(300)
@pytest.mark.parametrize("released", ["nothing", "node", "command"])
def test_commands_read_the_replies_of_a_node(tmp_path, tmp_path_factory, released):
    old = None if released == "nothing" else checkout(RELEASE_0_9_0, tmp_path_factory.mktemp("old"))
    sos = partial(run_released, old) if released == "command" else run_current
    with site(tmp_path, old if released == "node" else None) as cluster:
        (node,) = cluster.nodes
        assert "created photos" in sos(node, "bucket", "create", "photos")
        assert "enabled" in sos(node, "bucket", "changes", "enable", "photos")
        s3_client(node).put_object(Bucket="photos", Key="key", Body=b"hello")
        for line, pattern in EXPECTED.items():
            assert re.search(pattern, sos(node, *line.split())), line
