"""Faults between the gateway of a real node, its core and the catalog that they share."""

import os
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Final

import pytest

from sos.catalog.store.environment import used_bytes
from sos.catalog.store.reader import CatalogReader
from sos.link import protocol as m
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import (
    BUCKET,
    KIB,
    MIB,
    content,
    get,
    get_settled,
    make_bucket,
    put,
    put_ok,
    request,
    until,
)
from tests.support.faults.gates import arm, gate_of, restart
from tests.support.faults.link_relay import LinkRelay

_POINT: Final = "read.in_view"
_INLINE: Final = content("inline", 16 * KIB)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """One node whose reads can be paused inside their catalog view."""
    with Cluster(tmp_path, count=1, environment={"SOS_TEST_STOPPED_READER_S": "2"}) as running:
        arm(running.nodes[0], [_POINT], f"pause:{tmp_path / 'reading'}")
        running.start()
        make_bucket(running.nodes[0])
        put_ok(running.nodes[0], "key", _INLINE)
        yield running


def _catalog_bytes(node: TestNode) -> int:
    with closing(CatalogReader(node.data / "catalog")) as reader:
        return used_bytes(reader._environment)


def _growth_by_overwrites(node: TestNode) -> int:
    before = _catalog_bytes(node)
    for _ in range(10):
        assert put(node, "key", _INLINE) == 200
        assert get(node, "key").body == _INLINE  # The read puts each write in its own transaction.
    return _catalog_bytes(node) - before


@pytest.mark.parametrize("how", [signal.SIGSTOP, signal.SIGKILL], ids=["stopped", "killed"])
def test_abandoned_read_transaction_pins_no_pages(cluster: Cluster, how: int) -> None:
    """P18: the gateway is replaced, and the catalog reuses pages instead of growing with each
    write.
    """
    (node,) = cluster.nodes
    pid = node.children()["gateway-0"]
    gate_of(node, _POINT).touch()
    with ThreadPoolExecutor(1) as threads:
        reading = threads.submit(get, node, "key")
        until((cluster.directory / "reading").exists, "the gateway holds a view", 20)
        gate_of(node, _POINT).unlink()

        os.kill(pid, how)

        restart(cluster, node, "gateway-0", pid)
        assert isinstance(reading.exception(), OSError)
    # The core checks for dead readers once a second.
    end = time.monotonic() + 15.0
    while _growth_by_overwrites(node) >= len(_INLINE):
        assert time.monotonic() < end, "the catalog grows with every write"


def test_a_gateway_that_stays_stopped_is_replaced(cluster: Cluster) -> None:
    """A gateway stopped outside a read would block the node's resync, snapshots and blob
    deletion.
    """
    (node,) = cluster.nodes
    pid = node.children()["gateway-0"]

    os.kill(pid, signal.SIGSTOP)

    restart(cluster, node, "gateway-0", pid)
    assert get_settled(node, "key").body == _INLINE


def test_a_gateway_that_hangs_is_replaced(cluster: Cluster) -> None:
    """A gateway can hang while its node is ready, such as on a thread that ran out of memory."""
    (node,) = cluster.nodes
    pid = node.children()["gateway-0"]
    gate_of(node, _POINT).touch()
    with ThreadPoolExecutor(1) as threads:
        reading = threads.submit(get, node, "key")
        until((cluster.directory / "reading").exists, "the gateway hangs", 20)
        gate_of(node, _POINT).unlink()

        restart(cluster, node, "gateway-0", pid)

        assert isinstance(reading.exception(), OSError)
    assert get_settled(node, "key").body == _INLINE


def test_reads_continue_while_the_catalog_grows(cluster: Cluster) -> None:
    """A gateway reads rows from pages far beyond the size that the file had when it was opened."""
    (node,) = cluster.nodes
    pid, before = node.children()["gateway-0"], _catalog_bytes(node)

    def write_and_read(number: int) -> bool:
        key = f"key-{number}"
        return put(node, key, _INLINE) == 200 and get(node, key).body == _INLINE

    with ThreadPoolExecutor(8) as threads:
        assert all(threads.map(write_and_read, range(400)))

    assert _catalog_bytes(node) > max(20 * before, 6 * MIB)
    assert node.children()["gateway-0"] == pid


def test_conditional_put_applies_once_wherever_the_link_breaks(cluster: Cluster) -> None:
    """P4, P8: a conditional PUT that was evaluated twice would see its own ETag and fail."""
    (node,) = cluster.nodes
    kinds = (m.Propose, m.Results, m.CatchUp, m.CatchUpEnded)
    fallback = (m.BarrierRequest, m.KeyBarrierPassed)  # These follow a lost catch-up.
    # These messages are sent on the reconnection after a break.
    handshake = (m.Hello, m.State, m.Serving)
    shares = (0.0, 0.5, 1.0)
    plans = [[(kind, share)] for kind in kinds for share in shares]
    plans += [[(m.Results, 0.0), (kind, share)] for kind in handshake for share in shares]
    plans += [[(m.CatchUp, 0.0), (kind, share)] for kind in fallback for share in shares]
    with closing(LinkRelay(node.data, cluster.directory)) as relay:
        pid = node.children()["gateway-0"]
        os.kill(pid, signal.SIGKILL)
        restart(cluster, node, "gateway-0", pid)
        found = get(node, "key")

        def swap_meets_the_break() -> bool:
            """A read that comes after the core's own commit sends no message."""
            nonlocal found
            body, condition = os.urandom(16), ("if-match", found.headers["etag"])
            swapped = request(node, "PUT", f"/{BUCKET}/key", body=body, headers=(condition,))
            found = get_settled(node, "key")
            assert (swapped.status, found.body) == (200, body)
            return relay.has_fired

        for plan in plans:
            relay.break_at(*plan)
            until(swap_meets_the_break, f"the link breaks at {plan}", 30)
