"""A node and its tools on the stand-in for macOS. tests/compat runs the S3 tests there."""

import pytest

from sos.config.https_files import HttpsFiles
from tests.support.cluster import backups
from tests.support.cluster.admin_https import HttpsNode
from tests.support.cluster.encryption import encrypt_by_default
from tests.support.cluster.objects import (
    MIB,
    blob_file,
    blob_of,
    check_all,
    content,
    get_settled,
    make_bucket,
    put_ok,
)
from tests.support.platforms.macos import MacOs
from tests.support.platforms.source import read_modules

OBJECTS = {"inline": content("inline", 100), "blob": content("blob", 9 * MIB)}
LINUX_CALLS = (
    *("os.fdatasync", "os.O_PATH", "select.epoll", "socket.SO_PEERCRED", "ctypes.CDLL(None).prctl"),
    *("open('/proc/self/stat')", "os.stat('/sys')", "os.listdir('/proc')"),
    "socket.socketpair(type=socket.SOCK_SEQPACKET)",
)
PRINT_WORKING_CALLS = """
import contextlib, ctypes, os, select, socket, sys
for call in sys.argv[1:]:
    with contextlib.suppress(AttributeError, OSError):
        eval(call)
        print(call)
"""


@pytest.fixture
def macos(tmp_path):
    return MacOs(tmp_path)


def output_of(done):
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def fill(node):
    make_bucket(node)
    for key, body in OBJECTS.items():
        put_ok(node, key, body)


def test_stand_in_lacks_what_only_linux_has(macos, tmp_path):
    portable = "os.fsync(os.open('.', os.O_RDONLY))"

    done = macos.python("-c", PRINT_WORKING_CALLS, portable, *LINUX_CALLS)

    assert output_of(done).splitlines() == [portable]
    assert macos.flushed_with("fsync") == [(tmp_path, tmp_path.stat().st_ino)]


def test_every_module_imports_unless_it_is_for_another_system(macos):
    names = [
        module.name
        for module in read_modules()
        if not module.is_linux_only and not module.name.startswith(("sos.host.windows", "sos.__"))
    ]

    output_of(macos.python("-c", f"import {', '.join(names)}"))


def test_put_is_acknowledged_after_full_flushes_of_its_blob_and_the_log(macos):
    with macos.node() as cluster:
        (node,) = cluster.nodes
        cluster.start()
        make_bucket(node)
        earlier = len(macos.flushed_with("F_FULLFSYNC"))

        put_ok(node, "blob", OBJECTS["blob"])

        flushed = macos.flushed_with("F_FULLFSYNC")[earlier:]
        blob = blob_file(node, blob_of(node, "blob"))
        folder_at = [each.path for each in flushed].index(blob.parent)
        assert blob.stat().st_ino in [each.inode for each in flushed[:folder_at]]
        assert node.data / "journal" in [each.path.parent for each in flushed[folder_at:]]
        assert cluster.stop_node(node) == 0
    assert macos.flushed_with("fsync") == []  # On macOS it leaves the data in the drive's cache.


def test_encrypted_objects_survive_a_kill_and_open_on_linux(macos):
    with macos.node(has_master_key=True) as cluster:
        (node,) = cluster.nodes
        cluster.start()
        encrypt_by_default(node)
        fill(node)

        node.kill()
        cluster.start()
        check_all(cluster, OBJECTS)
        assert node.children() == {}
        assert cluster.stop_node(node) == 0

        del cluster.variables["PYTHONPATH"]
        cluster.start()
        check_all(cluster, OBJECTS)
        assert "core" in node.children()
        assert "Traceback" not in node.log_path.read_text()
    assert macos.flushed_with("fsync") == []


def test_backup_and_restore_use_full_flushes(macos, tmp_path):
    backup = tmp_path / "backup"
    with macos.node() as cluster:
        cluster.start()
        fill(cluster.nodes[0])
        output_of(macos.run("backup", "create", backup, *backups.admin(cluster.nodes[0])))

    with backups.unstarted_node(tmp_path / "restored") as cluster:
        (node,) = cluster.nodes
        output_of(macos.run("restore", backup, "--data", node.data, "--name", node.name))
        output_of(macos.run("verify", node.data))
        cluster.start()
        assert {key: get_settled(node, key).body for key in OBJECTS} == OBJECTS

    for folder in (backup, node.data):
        assert any(path.is_relative_to(folder) for path, _ in macos.flushed_with("F_FULLFSYNC"))
    assert macos.flushed_with("fsync") == []


def test_console_is_served_with_a_generated_certificate(macos):
    with macos.node() as cluster:
        (node,) = cluster.nodes
        node.flags.append("--https=true")
        ca, _, server = map(node.data.joinpath, HttpsFiles.of(str(node.data)))
        served = HttpsNode(node, ca, server, server)

        cluster.start_node(node)

        cluster.wait(lambda: ca.exists() and served.get("/readyz")[0] == 200, "TLS", deadline_s=60)
        assert served.get("/console/")[0] == 200
        assert served.get("/metrics")[0] == 200


def test_single_node_fixture_works_and_cluster_fixture_skips(macos, tmp_path):
    (tmp_path / "test_example.py").write_text(
        "def test_one(sos_s3):\n    sos_s3.create_bucket(Bucket='photos')\n"
        "def test_three(sos_cluster):\n    pass\n"
    )

    output = output_of(macos.python("-m", "pytest", "-rs", "--basetemp=temp", "test_example.py"))

    assert "1 passed, 1 skipped" in output
    assert "needs Linux" in output
