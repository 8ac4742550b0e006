"""`sos serve --single-process`: what it opens, what it refuses, and how it recovers."""

import os
import resource
import signal
from contextlib import suppress
from pathlib import Path

import pytest

from sos.base.errors import EXIT_USAGE
from sos.catalog.integrity.check_markers import is_suspect
from tests.support.cluster.nodes import Cluster, free_ports
from tests.support.cluster.objects import MIB, check_all, content, make_bucket, put_ok
from tests.support.cluster.restores import admin_of, back_up, sos

FLAG = "--single-process"
OBJECTS = {"small": b"small", "large": content("large", 2 * MIB)}


@pytest.fixture
def store(tmp_path):
    with Cluster(tmp_path, count=1, flags=[FLAG]) as cluster:
        cluster.start()
        make_bucket(cluster.nodes[0])
        for key, body in OBJECTS.items():
            put_ok(cluster.nodes[0], key, body)
        yield cluster


def _listeners(pid):
    """Return the TCP ports and the inodes of the Unix sockets on which a process listens."""
    own = set()
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            own.add(os.readlink(link).strip("socket:[]"))
    tcp, unix = (
        map(str.split, Path("/proc/net", name).read_text().splitlines()) for name in ("tcp", "unix")
    )
    ports = {int(row[1][-4:], 16) for row in tcp if row[3] == "0A" and row[9] in own}
    return ports | {row[6] for row in unix if row[3] == "00010000" and row[6] in own}


def test_one_process_with_two_ports_serves_a_directory_of_either_mode(store):
    (node,) = store.nodes
    assert node.children() == {}
    assert _listeners(node.process.pid) == {node.s3_port, node.admin_port}
    expected = dict(OBJECTS)
    for flags in ([], [FLAG]):
        assert store.stop_node(node) == 0
        node.flags = flags
        store.start()
        check_all(store, expected)
        expected["new"] = content(str(flags), MIB)
        put_ok(node, "new", expected["new"])


def test_operator_commands_work(store, tmp_path):
    (node,) = store.nodes
    for words in (["compact"], ["scrub", "--now"], ["status"]):
        done = sos(*words, "--data", node.data, SOS_ROOT_SECRET_KEY="")
        assert done.returncode == 0, done.stdout + done.stderr
    back_up(node, tmp_path / "backup")
    assert "sos_s3_waiting_requests" in str(node.admin("/metrics")[1])
    check_all(store, OBJECTS)
    assert store.stop_node(node) == 0
    assert sos("verify", node.data).returncode == 0


def test_second_start_drives_and_new_members_are_refused(store, tmp_path):
    (node,) = store.nodes
    s3, admin = (f"127.0.0.1:{port}" for port in free_ports(2))
    flags = ["--s3", s3, "--admin", admin, FLAG]
    second = sos("serve", node.data, *flags, **store.variables)
    assert second.returncode == EXIT_USAGE
    assert "in use" in second.stderr
    drives = sos("serve", tmp_path / "d{1...3}", *flags, **store.variables)
    assert "several drives needs the normal mode" in drives.stderr
    assert not (tmp_path / "d1").exists()
    added = sos("member", "add", f"n2={s3}", *admin_of(node))
    assert added.returncode != 0
    assert "a cluster needs the normal mode" in added.stderr
    check_all(store, OBJECTS)


def test_members_directory_is_refused_and_stays_usable(tmp_path):
    with Cluster(tmp_path, count=2) as cluster:
        cluster.start()
        node = cluster.nodes[0]
        cluster.stop_node(node)
        node.origin = (FLAG,)
        cluster.start_node(node)
        assert node.process.wait(timeout=60) == EXIT_USAGE
        assert "belongs to a cluster, which needs the normal mode" in node.log_tail()
        node.origin, node.process = (), None
        cluster.start_node(node)
        cluster.wait_ready()


def test_crash_makes_the_next_start_check_the_catalog(store):
    (node,) = store.nodes
    assert not is_suspect(node.data / "catalog")
    resource.prlimit(node.process.pid, resource.RLIMIT_CORE, (0, 0))
    os.kill(node.process.pid, signal.SIGBUS)
    assert node.process.wait(timeout=60) != 0
    assert is_suspect(node.data / "catalog")
    node.process = None
    store.start()
    assert not is_suspect(node.data / "catalog")
    check_all(store, OBJECTS)
