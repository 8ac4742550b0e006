"""Catalog corruption that row checksums do not reveal, and corruption that no peer can repair."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import lmdb
import pytest

from sos.admin.client import send_request
from sos.base.errors import EXIT_DAMAGE
from sos.catalog.schema import keys
from sos.catalog.store.environment import MAP_BYTES
from sos.net.address import Address
from tests.support.cluster.membership import join, run_sos
from tests.support.cluster.nodes import ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.cluster.objects import (
    BUCKET,
    KIB,
    catalog_view,
    check_all,
    content,
    delete_ok,
    get,
    make_bucket,
    put_ok,
    request,
)

_SHORT_JOURNAL = {
    "SOS_TEST_JOURNAL_KEPT_BYTES": str(64 * KIB),
    "SOS_TEST_JOURNAL_SEGMENT_BYTES": str(128 * KIB),
}

pytestmark = pytest.mark.new_interpreters  # `sos recover` must also be tested with its own imports.


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """One node with one object."""
    with Cluster(tmp_path, count=1, environment=_SHORT_JOURNAL) as running:
        running.start()
        make_bucket(running.nodes[0])
        put_ok(running.nodes[0], "key", b"small")
        assert get(running.nodes[0], "key").status == 200
        yield running


def _lose_row(node: TestNode) -> None:
    """Delete one row, as a stale page would. Every remaining row has a valid checksum."""
    with catalog_view(node) as view:
        bucket = view.bucket(BUCKET)
        assert bucket is not None
    with (
        lmdb.open(str(node.data / "catalog" / "1"), map_size=MAP_BYTES) as environment,
        environment.begin(write=True) as transaction,
    ):
        assert transaction.delete(keys.object_key(bucket.bucket_id, b"key"))


def _assert_exits_as_corrupt(node: TestNode) -> None:
    assert node.process is not None
    assert node.process.wait(timeout=30) == EXIT_DAMAGE
    node.process = None
    assert "records are missing or stale" in node.log_path.read_text()


def test_gateway_crash_triggers_a_full_catalog_check(cluster: Cluster) -> None:
    """A corrupt LMDB page kills its reader with a signal, and would kill every new gateway too."""
    (node,) = cluster.nodes
    os.kill(node.children()["gateway-0"], signal.SIGBUS)
    cluster.wait(
        lambda: "core.catalog.sound" in node.log_path.read_text(), "the catalog passes its check"
    )
    check_all(cluster, {"key": b"small"})
    _lose_row(node)

    os.kill(node.children()["gateway-0"], signal.SIGSEGV)

    _assert_exits_as_corrupt(node)


def test_requested_scrub_detects_a_missing_row(cluster: Cluster) -> None:
    """A requested scrub verifies the catalog checksum. Startup does so only for a small catalog."""
    (node,) = cluster.nodes
    _lose_row(node)

    address = Address(host=node.host, port=node.admin_port)
    assert (
        send_request(address, "POST", "/scrub", body={}, root_secret_key=ROOT_SECRET_KEY).status
        < 300
    )

    _assert_exits_as_corrupt(node)


def test_lost_inline_body_affects_only_its_objects(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reads of the affected objects fail and a scrub lists them. All other objects stay
    readable.
    """
    (node,) = cluster.nodes
    first = min((node.data / "journal").glob("*.seg"))
    bodies = {f"k{number}": content(f"k{number}", 12 * KIB) for number in range(40)}
    for key, body in bodies.items():
        put_ok(node, key, body)
    copied = request(
        node, "PUT", f"/{BUCKET}/copy", headers=(("x-amz-copy-source", f"/{BUCKET}/k7"),)
    )
    assert copied.status == 200
    cluster.wait(lambda: not first.exists(), "the log is compacted")
    assert cluster.stop_node(node) == 0
    file, piece = node.data / "catalog" / "1" / "data.mdb", bodies.pop("k7")[5000:5032]
    file.write_bytes(file.read_bytes().replace(piece, piece[::-1]))

    done = run_sos("recover", str(node.data), "--only", node.name, "--yes")

    assert "LOST: the bytes of 1 small objects" in done.stdout, done.stderr
    (kept,) = node.data.glob("quarantine/*/catalog.mdb")
    assert piece[::-1] in kept.read_bytes()
    cluster.start()
    assert [get(node, key).status for key in ("k7", "copy")] == [500, 500]
    monkeypatch.setenv("SOS_ROOT_SECRET_KEY", ROOT_SECRET_KEY)
    listed = run_sos("scrub", "--now", "--admin", f"{node.host}:{node.admin_port}").stdout
    assert f"{BUCKET}/k7" in listed
    assert f"{BUCKET}/copy" in listed
    join(cluster, "n2")
    delete_ok(node, "copy")
    put_ok(node, "k7", b"again")
    cluster.wait_in_sync()
    check_all(cluster, {**bodies, "k7": b"again"})
    for one in cluster.nodes:
        assert cluster.stop_node(one) == 0
        assert run_sos("verify", str(one.data)).returncode == 0
