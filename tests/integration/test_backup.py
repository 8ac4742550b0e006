"""The commands of docs/operating/backup.md restore a lost cluster from a copy of one node."""

import re
import shutil
import subprocess
import sys

import pytest

from sos.base.limits import KIB
from tests.support.cluster.membership import address_of, member_done
from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.objects import (
    BUCKET,
    check_all,
    content,
    enable_versioning,
    get_settled,
    make_bucket,
    put_ok,
    request,
)

PAGE = REPOSITORY / "docs" / "operating" / "backup.md"


def run(line, node):
    """Run a documented command on the directory of ``node``, and confirm its question."""
    paths = {"/var/lib/sos": node.data, "/backup/sos-n1": node.data.with_name("backup")}
    words = [paths.get(word, word) for word in line.split()]
    if words[1] in ("rejoin", "recover"):
        words.append("--yes")
    if words[1] == "scrub":
        words += ["--admin", f"{node.host}:{node.admin_port}"]
    if words[0] == "sos":
        words = [sys.executable, "-m", *words]
    done = subprocess.run(words, capture_output=True, text=True, cwd=REPOSITORY, timeout=120)
    assert done.returncode == 0, line + done.stdout + done.stderr


@pytest.mark.parametrize("count", [1, 3])
def test_copy_of_a_stopped_node_restores_the_cluster(tmp_path, count):
    page = PAGE.read_text()
    blocks = re.findall(r"```sh\n(.*?)\n *```", page, re.DOTALL)
    back_up, restore, _ = (block.splitlines() for block in blocks)
    (scrub,) = re.findall(r"`(sos scrub .*?)`", page)
    objects = {"small": content("small", 100), "large": content("large", 300 * KIB)}
    with Cluster(tmp_path, count=count) as cluster:
        first = cluster.nodes[0]
        cluster.start()
        make_bucket(first)
        enable_versioning(first)
        for key, body in [("small", b"noncurrent"), *objects.items()]:
            put_ok(first, key, body)
        versions = request(first, "GET", f"/{BUCKET}", query="versions=").body
        cluster.wait_in_sync()
        assert cluster.stop_node(first) == 0
        for line in back_up:
            run(line, first)
        cluster.start_node(first)
        put_ok(first, "later", b"written after the backup")
        for node in cluster.nodes:
            node.kill()
            shutil.rmtree(node.data)

        for line in restore:
            if count > 1 or "recover" not in line:
                run(line, first)
        cluster.start_node(first)
        cluster.wait_ready([first])
        run(scrub, first)
        for node in cluster.nodes[1:]:
            node.origin = ("--join", address_of(first), "--listen", address_of(node))
            cluster.start_node(node)
            member_done(first, "add", f"{node.name}={address_of(node)}")

        check_all(cluster, objects)
        assert get_settled(first, "later").status == 404
        assert request(first, "GET", f"/{BUCKET}", query="versions=").body == versions
