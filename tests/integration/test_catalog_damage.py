"""Damage of a catalog that no checksum of a request's rows shows, and damage that nobody else can heal (scenarios 49 to 51)."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import lmdb
import pytest

from sos.admin.client import ask
from sos.base.errors import EXIT_DAMAGE
from sos.catalog.schema import keys
from sos.catalog.store.environment import MAP_BYTES
from sos.config.loader import Address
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

pytestmark = pytest.mark.new_interpreters  # one `sos recover` loads its own modules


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
    """As a page of an earlier time does: every row that is there is sound."""
    with catalog_view(node) as view:
        bucket = view.bucket(BUCKET)
        assert bucket is not None
    with (
        lmdb.open(str(node.data / "catalog" / "1"), map_size=MAP_BYTES) as environment,
        environment.begin(write=True) as transaction,
    ):
        assert transaction.delete(keys.object_key(bucket.bucket_id, b"key"))


def _ends_damaged(node: TestNode) -> None:
    assert node.process is not None
    assert node.process.wait(timeout=30) == EXIT_DAMAGE
    node.process = None
    assert "records are missing or stale" in node.log_path.read_text()


def test_after_a_crash_of_a_gateway_all_of_the_catalog_is_read(cluster: Cluster) -> None:
    """LMDB ends a reader of a damaged page by a signal; the next gateway met the same page, for ever."""
    (node,) = cluster.nodes
    os.kill(node.children()["gateway-0"], signal.SIGBUS)
    cluster.wait(lambda: "core.catalog.sound" in node.log_path.read_text(), "it is found sound")
    check_all(cluster, {"key": b"small"})
    _lose_row(node)

    os.kill(node.children()["gateway-0"], signal.SIGSEGV)

    _ends_damaged(node)


def test_a_scrub_that_is_asked_for_adds_up_the_records(cluster: Cluster) -> None:
    """A start does so only for a small catalog."""
    (node,) = cluster.nodes
    _lose_row(node)

    address = Address(host=node.host, port=node.admin_port)
    assert ask(address, "POST", "/scrub", body={}, root_secret_key=ROOT_SECRET_KEY).status < 300

    _ends_damaged(node)


def test_a_small_body_that_nobody_has_any_more_costs_only_its_objects(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An integrity error, listed, never bytes; one flipped bit made all of the store unreadable."""
    (node,) = cluster.nodes
    first = min((node.data / "journal").glob("*.seg"))
    bodies = {f"k{number}": content(f"k{number}", 12 * KIB) for number in range(40)}
    for key, body in bodies.items():
        put_ok(node, key, body)
    copied = request(
        node, "PUT", f"/{BUCKET}/copy", headers=(("x-amz-copy-source", f"/{BUCKET}/k7"),)
    )
    assert copied.status == 200
    cluster.wait(lambda: not first.exists(), "the log is cut")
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
