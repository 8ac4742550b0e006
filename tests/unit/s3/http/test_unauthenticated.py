"""Tests the memory accounting and the eviction order of unauthenticated connections."""

from __future__ import annotations

import pytest

from sos.base.limits import KIB, MIB
from sos.s3.http.unauthenticated import Strangers

_BYTES_MAX = 64 * MIB  # the budget on a node with 256 MiB


@pytest.mark.parametrize(("sent_bytes", "left"), [(0, 1365), (2 * KIB, 1260), (16 * KIB, 819)])
def test_handshakes_are_bounded_by_what_they_have_sent(sent_bytes: int, left: int) -> None:
    """A handshake is charged less than an uploading connection, so a normal burst fits."""
    cut: list[int] = []
    strangers = Strangers(_BYTES_MAX, cut.append)

    for client in range(1500):
        strangers.add_handshake(client, 0.0)
        strangers.note_received(client, sent_bytes)

    assert strangers.handshakes == left
    assert cut == list(range(1500 - left))


def test_who_has_shaken_hands_is_the_youngest() -> None:
    """Otherwise it is evicted before its first request. Freeing a slot evicts no handshake."""
    cut: list[str] = []
    strangers = Strangers(_BYTES_MAX, cut.append)
    for client in "abc":
        strangers.add_handshake(client, 0.0)

    strangers.add_connection("a", 0.0)

    strangers.end_oldest()
    strangers.end_oldest_connection()
    assert (cut, strangers.handshakes) == (["b", "a"], 1)


@pytest.mark.parametrize(
    ("old", "new", "ended"), [(0, 2000, 0), (30, 1970, 30), (2000, 0, 100), (520, 0, 8)]
)
def test_only_those_have_stalled_that_are_old_and_many(old: int, new: int, ended: int) -> None:
    """Neither a fresh burst nor a few slow clients are evicted for memory that others hold."""
    cut: list[int] = []
    strangers = Strangers(_BYTES_MAX, cut.append)
    for client, since_s in enumerate([0.0] * old + [9.0] * new):
        strangers.add_connection(client, since_s)
        strangers.note_received(client, 40 * KIB)

    strangers.end_stalled(10.0, most=100)

    assert cut == list(range(ended))
