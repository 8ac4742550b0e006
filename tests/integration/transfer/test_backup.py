"""The commands of docs/operating/backup.md work as the page says."""

import base64
import hashlib
import re
import shutil
import subprocess
import sys

import pytest

from sos.base.limits import KIB
from tests.support.cluster import backups
from tests.support.cluster.membership import address_of, member_done
from tests.support.cluster.nodes import REPOSITORY, Cluster, free_ports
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
from tests.support.cluster.recorded_load import read_state
from tests.support.manual import parse_blocks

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
@pytest.mark.long_except("1")
def test_copy_of_a_stopped_node_restores_the_cluster(tmp_path, count):
    page = PAGE.read_text().partition("## Copy a stopped node")[2]
    blocks = re.findall(r"```sh\n(.*?)\n *```", page, re.DOTALL)
    back_up, restore = (block.splitlines() for block in blocks)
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


def make_locked_bucket(node, path):
    lock = (("x-amz-bucket-object-lock-enabled", "true"),)
    assert request(node, "PUT", path, headers=lock).status == 200
    rule = (
        b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>"
        b"<DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention>"
        b"</Rule></ObjectLockConfiguration>"
    )
    digest = (("content-md5", base64.b64encode(hashlib.md5(rule).digest()).decode()),)
    assert request(node, "PUT", path, query="object-lock=", body=rule, headers=digest).status == 200


def test_documented_backup_and_restore(tmp_path):
    page = PAGE.read_text().partition("## Copy a stopped node")[0]
    lines = "".join(block.commands for block in parse_blocks(PAGE.name, page)).splitlines()
    serve = lines.index("sos serve /var/lib/sos")
    drives = {"SOS_LISTEN": f"127.0.0.1:{free_ports(1, in_a_row=12)[0]}"}
    with (
        Cluster(tmp_path, count=1) as old,
        backups.unstarted_node(tmp_path / "new") as new,
    ):
        (source,), (restored,) = old.nodes, new.nodes

        def run_line(line, node):
            examples = {
                "/var/backups/sos": tmp_path / "backups",
                "/var/lib/sos": restored.data,
                "'/mnt/d{1...4}'": tmp_path / "d{1...4}",
                "https://s3.example.com": source.endpoint,
                "127.0.0.1:9400": backups.admin(node)[1],
            }
            words = [examples.get(word, word) for word in line.split()[1:]]
            done = backups.run(*words, variables={"SOS_DATA": str(node.data), **drives})
            assert done.returncode == 0, done

        old.start()
        make_locked_bucket(source, "/backups")
        body = content("cat", 300 * KIB)
        assert request(source, "PUT", "/photos").status == 200
        assert request(source, "PUT", "/photos/cat", body=body).status == 200
        assert request(source, "PUT", "/photos", query="name=monday&sos-snapshots=").status == 200
        assert request(source, "PUT", "/photos/2026/dog", body=b"dog").status == 200
        for line in lines[:serve]:
            run_line(line, source)
        run_line("sos backup verify s3://backups/sos --endpoint https://s3.example.com", source)
        assert request(source, "GET", "/photos-restored/cat").body == body
        assert request(source, "GET", "/photos-2026/2026/dog").body == b"dog"
        assert request(source, "GET", "/photos-2026/cat").status == 404
        assert request(source, "GET", "/photos-monday/cat").body == body
        assert request(source, "GET", "/photos-monday/2026/dog").status == 404

        new.start()
        assert read_state(restored, "photos") == read_state(source, "photos")
        assert restored.status()["lifecycle_paused"]
        for line in lines[serve + 1 :]:
            run_line(line, restored)
        new.wait(lambda: not restored.status()["lifecycle_paused"], "lifecycle rules run")


def test_backup_uses_the_next_admin_address_if_the_first_node_is_down(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.start()
        down, up, _ = cluster.nodes
        make_bucket(up)
        put_ok(up, "key", content("key", 100))
        backups.succeed("backup", "create", tmp_path / "backups", *backups.admin(up))
        down.kill()

        admins = (*backups.admin(down), *backups.admin(up))
        backups.succeed("backup", "create", tmp_path / "backups", *admins)

    assert len(backups.backup_ids(tmp_path / "backups")) == 2
