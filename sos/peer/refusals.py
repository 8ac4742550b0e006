"""The reasons why one node refuses another, each with its remedy. Pure."""

from collections.abc import Mapping
from copy import replace
from enum import Enum
from typing import Final

from msgspec import Struct


class RefusalCode(Enum):
    """The reason why one node refuses another. The values are sent on the wire and never reused."""

    NO_KNOWN_REASON = 0  # Stands for a code that this release does not know.
    OTHER_KEY = 1
    OTHER_VERSION = 2
    SELF = 3
    DUPLICATE_IDENTITY = 4
    NAME_TAKEN = 5
    OTHER_NAME = 6
    OTHER_CLUSTER = 7
    CLOCK_SKEW = 8
    OLD_EPOCH = 9
    NEW_EPOCH = 10
    REMOVED = 11
    OLD_BOOT = 12
    STALE_CONNECTION = 13
    CROSSING_CONNECTION = 14
    NOT_A_NODE = 15
    SAME_NAME = 16
    OTHER_EPOCH = 17
    TLS_REQUIRED = 18
    BAD_CERTIFICATE = 19

    @classmethod
    def of(cls, number: int) -> RefusalCode:
        """Return the code with this number, which a newer release may have added."""
        try:
            return cls(number)
        except ValueError:
            return cls.NO_KNOWN_REASON


# These refusals are routine when both sides dial at once.
HARMLESS: Final = frozenset({RefusalCode.STALE_CONNECTION, RefusalCode.CROSSING_CONNECTION})

_TEXTS: Final[Mapping[RefusalCode, str]] = {
    RefusalCode.NO_KNOWN_REASON: (
        "it refuses for a reason that only a newer sos knows: check its log"
    ),
    RefusalCode.OTHER_KEY: "its cluster key is different: give every node the same SOS_CLUSTER_KEY",
    RefusalCode.OTHER_VERSION: (
        "it speaks another version of the node protocol: run the same version of sos on every node"
    ),
    RefusalCode.SELF: (
        "the address leads back to this node: correct it in the seed list or the command"
    ),
    RefusalCode.DUPLICATE_IDENTITY: (
        "two processes have the same identity because a data directory was copied: stop one of them"
    ),
    RefusalCode.SAME_NAME: (
        "it has the same name as this node: give each node of a cluster a unique name"
    ),
    RefusalCode.NAME_TAKEN: "two nodes carry this name: give each node of a cluster a unique name",
    RefusalCode.OTHER_NAME: (
        "another node answers at this address: correct the name or address in the seed list or "
        "the command"
    ),
    RefusalCode.OTHER_CLUSTER: (
        "it belongs to another cluster: a node joins only with an empty data directory"
    ),
    RefusalCode.CLOCK_SKEW: "the clocks differ by more than 15 minutes: set them",
    RefusalCode.OLD_EPOCH: (
        "it stayed behind a `sos recover` of this cluster: if that command lists the node, run "
        "it there too; otherwise run `sos rejoin DIR` there"
    ),
    RefusalCode.NEW_EPOCH: (
        "this node stayed behind a `sos recover` of its cluster: stop it, and run that command "
        "here too if it names this node; otherwise run `sos rejoin DIR`"
    ),
    RefusalCode.OTHER_EPOCH: (
        "the two sides were recovered (`sos recover`) with different nodes. A node that waits "
        "with a damaged directory keeps its blobs with `sos rejoin DIR --force` once the others "
        "serve. Otherwise each side is a separate cluster: stop the side whose data you will "
        "discard, move its directories away, and start its nodes empty with `--join` to the "
        "other side"
    ),
    RefusalCode.REMOVED: "a node answers there that was removed from the cluster: stop it",
    RefusalCode.OLD_BOOT: (
        "its disk was rolled back to an older state: it must rejoin as an empty member"
    ),
    RefusalCode.STALE_CONNECTION: "a newer connection is open",
    RefusalCode.CROSSING_CONNECTION: "both sides dialed at once",
    RefusalCode.NOT_A_NODE: "it does not speak the node protocol of sos",
    RefusalCode.TLS_REQUIRED: (
        "it connects without TLS, which this cluster requires: run the current version of sos "
        "there, without `--node-tls off`"
    ),
    RefusalCode.BAD_CERTIFICATE: (
        "a node certificate is not valid: check --node-tls-ca and --node-tls-cert on both nodes"
    ),
}

_TEXTS_FOR_REFUSED: Final = {
    RefusalCode.TLS_REQUIRED: (
        "its cluster requires TLS between nodes: start this node without `--node-tls off`"
    ),
    RefusalCode.REMOVED: (
        "it says that this node was removed from the cluster: `sos rejoin DIR` resets this node, "
        "and `sos member add` then adds it again"
    ),
    RefusalCode.OLD_BOOT: (
        "it has seen a newer state of this node: this node's disk was rolled back to an older "
        "state, and it rejoins as an empty member once the others run without it"
    ),
}

# A code describes the refused node, so these codes are reversed from that node's point of view.
_MIRRORED: Final = {
    RefusalCode.OLD_EPOCH: RefusalCode.NEW_EPOCH,
    RefusalCode.NEW_EPOCH: RefusalCode.OLD_EPOCH,
}


class Refusal(Struct, frozen=True, kw_only=True):
    """A refusal as it is sent on the wire.

    ``detail`` depends on the code. For a stale connection it is the number that the dialer must
    exceed, and for an epoch mismatch it is the later epoch. For ``OLD_BOOT`` and ``REMOVED`` it is
    1 if the refusing node is serving without the refused one. ``node`` is the refusing node, or ""
    if its identity is not at issue. ``reason`` replaces the code's text, and is sent only over TLS.
    """

    code: RefusalCode
    detail: int = 0
    node: str = ""
    reason: str = ""

    @property
    def text(self) -> str:
        """The problem and its remedy, for a log line or the status."""
        return self.reason or _TEXTS[self.code]

    @property
    def text_for_refused(self) -> str:
        """Like ``text``, but worded for the refused node. Read it from the ``mirrored`` refusal."""
        return _TEXTS_FOR_REFUSED.get(self.code, self.text)

    @property
    def mirrored(self) -> Refusal:
        """This refusal from the refused node's point of view."""
        return replace(self, code=_MIRRORED.get(self.code, self.code))


class HandshakeFailed(Exception):
    """The handshake failed for the reason in ``code``. The connection must be closed."""

    def __init__(self, code: RefusalCode, text: str = "") -> None:
        super().__init__(text or _TEXTS[code])
        self.code = code
