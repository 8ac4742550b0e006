"""Tests the memory accounting and the eviction order of unauthenticated connections."""

import pytest

from sos.base.limits import KIB, MIB
from sos.s3.http.unauthenticated import UnauthenticatedConnections

_BYTES_MAX = 64 * MIB  # the budget on a node with 256 MiB


@pytest.mark.parametrize(("sent_bytes", "left"), [(0, 1365), (2 * KIB, 1260), (16 * KIB, 819)])
def test_handshakes_are_limited_by_bytes_received(sent_bytes: int, left: int) -> None:
    """A handshake is charged less than an uploading connection, so a normal burst fits."""
    evicted: list[int] = []
    unauthenticated = UnauthenticatedConnections(_BYTES_MAX, evicted.append)

    for client in range(1500):
        unauthenticated.add_handshake(client, 0.0)
        unauthenticated.note_received(client, sent_bytes)

    assert unauthenticated.handshakes == left
    assert evicted == list(range(1500 - left))


def test_completed_handshake_is_evicted_last() -> None:
    """Otherwise it is evicted before its first request. Freeing a slot evicts no handshake."""
    evicted: list[str] = []
    unauthenticated = UnauthenticatedConnections(_BYTES_MAX, evicted.append)
    for client in "abc":
        unauthenticated.add_handshake(client, 0.0)

    unauthenticated.add_connection("a", 0.0)

    unauthenticated.evict_oldest()
    unauthenticated.evict_oldest_connection()
    assert (evicted, unauthenticated.handshakes) == (["b", "a"], 1)


@pytest.mark.parametrize(
    ("old", "new", "ended"), [(0, 2000, 0), (30, 1970, 30), (2000, 0, 100), (520, 0, 8)]
)
def test_eviction_needs_age_and_high_memory_use(old: int, new: int, ended: int) -> None:
    """Neither a fresh burst nor a few slow clients are evicted for memory that others hold."""
    evicted: list[int] = []
    unauthenticated = UnauthenticatedConnections(_BYTES_MAX, evicted.append)
    for client, since_s in enumerate([0.0] * old + [9.0] * new):
        unauthenticated.add_connection(client, since_s)
        unauthenticated.note_received(client, 40 * KIB)

    unauthenticated.evict_stalled(10.0, most=100)

    assert evicted == list(range(ended))
