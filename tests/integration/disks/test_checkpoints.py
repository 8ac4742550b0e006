"""A real node whose catalog uses checkpoints: starts, tools and 0.7.0 after a power cut."""

import shutil
import sys

import pytest

from sos.node.drives.returning import read_node
from sos.raft.log.format import HEADER_BYTES
from tests.support.cluster.checkpoints import ALWAYS_SLOW, Writer
from tests.support.cluster.membership import run_sos
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import (
    check_all,
    make_bucket,
)

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="commits sync on other systems"),
    pytest.mark.timeout(300),
]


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
