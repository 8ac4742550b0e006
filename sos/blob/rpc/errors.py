"""Errors of calls to another member's blob port."""

from sos.base.errors import Corruption, Unavailable


class PeerUnreachable(Unavailable):
    """The connection failed, broke or timed out. The state of the peer's replica is unknown."""


class PeerRefused(Unavailable):
    """The peer rejected the request, or has a different key, cluster id or incarnation."""


class PeerFull(Unavailable):
    """The peer's disk has no space for another blob."""


class NotHere(Corruption):
    """The peer has no such blob. For a listed holder this means a lost replica."""


class Damaged(Corruption):
    """The peer has the blob, but its replica is corrupt."""
