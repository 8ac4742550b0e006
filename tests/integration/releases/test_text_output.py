"""The commands describe a node of this release and one of 0.9.0, with one format for times."""

import re

import pytest

from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.operator import run, s3_client
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.release.upgrades import running_cluster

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


@pytest.mark.parametrize("is_old", [False, True], ids=["this release", "0.9.0"])
def test_commands_read_the_replies_of_a_node(tmp_path, tmp_path_factory, is_old):
    tree = checkout(RELEASE_0_9_0, tmp_path_factory.mktemp("old")) if is_old else REPOSITORY
    with running_cluster(tmp_path, tree, count=1) as cluster:
        (node,) = cluster.nodes
        assert "created photos" in run(node, "bucket", "create", "photos").stdout
        assert "enabled" in run(node, "bucket", "changes", "enable", "photos").stdout
        s3_client(node).put_object(Bucket="photos", Key="key", Body=b"hello")
        for line, pattern in EXPECTED.items():
            done = run(node, *line.split())
            assert done.exit_code == 0, (line, done.output)
            assert re.search(pattern, done.stdout), line
