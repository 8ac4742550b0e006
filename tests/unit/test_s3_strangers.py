"""What strangers at the S3 port count, and who of them gives way (scenario 44)."""

from __future__ import annotations

import pytest

from sos.limits import KIB, MIB
from sos.s3.strangers import Strangers

_BYTES_MAX = 64 * MIB  # of a node with 256


@pytest.mark.parametrize(("sent_bytes", "left"), [(0, 1365), (2 * KIB, 1260), (16 * KIB, 819)])
def test_handshakes_are_bounded_by_what_they_have_sent(sent_bytes: int, left: int) -> None:
    """Each counted as much as a connection that uploads, so an honest crowd was cut down to 512."""
    cut: list[int] = []
    strangers = Strangers(_BYTES_MAX, cut.append)

    for client in range(1500):
        strangers.add_handshake(client, 0.0)
        strangers.note_received(client, sent_bytes)

    assert strangers.handshakes == left
    assert cut == list(range(1500 - left))


def test_who_has_shaken_hands_is_the_youngest() -> None:
    """Else it would give way before it could ask. For a place of a connection no handshake does."""
    cut: list[str] = []
    strangers = Strangers(_BYTES_MAX, cut.append)
    for client in "abc":
        strangers.add_handshake(client, 0.0)

    strangers.add_connection("a", 0.0)

    strangers.end_oldest()
    strangers.end_oldest_connection()
    assert (cut, strangers.handshakes) == (["b", "a"], 1)
