"""A real node whose catalog uses checkpoints: starts, tools and 0.7.0 after a power cut."""

import os
import shutil
import signal
import sys
from itertools import count

import pytest

from sos.catalog.store.checkpoints import read_records
from sos.host.filesystem.mapped_files import is_writer_locked
from sos.node.drives.returning import read_node
from sos.raft.log.format import HEADER_BYTES
from tests.support.cluster.membership import run_sos
from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.objects import (
    check_all,
    content,
    get_settled,
    make_bucket,
    put_ok,
    until,
)
from tests.support.cluster.releases import RELEASE_0_7_0, checkout
from tests.support.release import features

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="commits sync on other systems"),
    pytest.mark.timeout(300),
]

ALWAYS_SLOW = {"SOS_TEST_SLOW_SYNC_S": "1e-9"}
WAIT_S = 90


class Writer:
    def __init__(self, cluster):
        self.cluster = cluster
        self.node = cluster.nodes[0]
        self.file = self.node.data / "catalog" / "1" / "data.mdb"
        self.written = {}
        self._numbers = count()

    def write(self):
        """Write an inline object and a blob, and return the checkpoint records."""
        for size_bytes in (100, 20_000):
            key = f"key-{next(self._numbers)}"
            self.written[key] = content(key, size_bytes)
            put_ok(self.node, key, self.written[key])
            assert get_settled(self.node, key).status == 200  # The catalog has committed it.
        return read_records(self.file)

    def lose_unsynced_pages(self):
        """Kill the node, and keep only the meta pages of its last commits.

        Returns the objects of the checkpoint.
        """
        until(self.write, "the catalog uses checkpoints", WAIT_S)
        core = self.node.children()["core"]

        def is_durable():
            return read_records(self.file)[0].applied_index >= applied_index

        while True:
            applied_index = read_node(str(self.node.data)).roster.applied_index
            until(is_durable, "a checkpoint", WAIT_S)
            records = read_records(self.file)
            synced = self.file.read_bytes()
            durable = dict(self.written)
            self.write()
            os.kill(core, signal.SIGSTOP)
            if read_records(self.file) == records:
                break
            os.kill(core, signal.SIGCONT)
        self.node.kill()
        with self.file.open("r+b") as file:
            until(lambda: not is_writer_locked(file.fileno()), "the core has exited", WAIT_S)
            file.write(synced[file.seek(2 * records[0].page_bytes) :])
        return durable

    def restart(self):
        self.cluster.start_node(self.node)
        self.cluster.wait_ready()


@pytest.fixture
def writer(tmp_path):
    with Cluster(tmp_path, count=1, environment=ALWAYS_SLOW) as cluster:
        cluster.start()
        make_bucket(cluster.nodes[0])
        yield Writer(cluster)


def test_torn_catalog_verifies_and_the_journal_restores_every_write(writer):
    """P1, P22."""
    node = writer.node
    writer.lose_unsynced_pages()
    torn = writer.file.read_bytes()

    verified = run_sos("verify", str(node.data))

    assert verified.returncode == 0, verified.stdout + verified.stderr
    assert "orphan" not in verified.stdout
    newest = max(node.data.glob("blobs/??/*"), key=lambda file: file.stat().st_mtime_ns)
    aside = newest.rename(node.data.parent / "aside")
    verified = run_sos("verify", str(node.data))
    assert verified.returncode == 1
    assert newest.name in verified.stdout
    assert "cannot supply 1 of" in verified.stdout
    aside.rename(newest)
    stored = read_node(str(node.data))
    assert stored.roster.members == {stored.node}
    assert writer.file.read_bytes() == torn
    writer.restart()
    check_all(writer.cluster, writer.written)


@pytest.mark.long
def test_recover_without_the_journal_keeps_the_checkpoint(writer):
    node = writer.node
    durable = writer.lose_unsynced_pages()
    shutil.rmtree(node.data / "journal")

    recovered = run_sos("recover", str(node.data), "--only", node.name, "--yes")

    assert recovered.returncode == 0, recovered.stderr
    writer.restart()
    check_all(writer.cluster, durable)


@pytest.mark.long
def test_recover_with_a_corrupt_old_entry_keeps_every_write(writer):
    node = writer.node
    writer.lose_unsynced_pages()
    with min(node.data.glob("journal/*.seg")).open("r+b") as file:
        file.seek(HEADER_BYTES)
        file.write(b"??")

    recovered = run_sos("recover", str(node.data), "--only", node.name, "--yes")

    assert recovered.returncode == 0, recovered.stderr
    writer.restart()
    check_all(writer.cluster, writer.written)


@pytest.mark.long
def test_0_7_0_refuses_a_torn_catalog_and_changes_nothing(writer, tmp_path_factory):
    node = writer.node
    old = checkout(RELEASE_0_7_0, tmp_path_factory.mktemp("old"))
    writer.lose_unsynced_pages()
    torn = writer.file.read_bytes()

    node.program = old
    writer.cluster.start_node(node)
    assert node.process.wait(WAIT_S) == 2
    node.process = None
    for command, *flags in (["verify"], ["recover", "--only", node.name, "--yes"]):
        refused = features.run_sos(old, command, node.data, *flags)
        assert refused.returncode != 0
        assert "version 4" in refused.stderr

    assert writer.file.read_bytes() == torn
    node.program = REPOSITORY
    writer.restart()
    check_all(writer.cluster, writer.written)
