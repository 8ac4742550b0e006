"""The warnings in a node's status. Programs go by a warning's code, not by its text. Pure."""

import re
from collections.abc import Iterable
from enum import StrEnum
from typing import Final

from msgspec import Struct


class WarningCode(StrEnum):
    """The values are part of the status JSON."""

    BLOBS_DAMAGED = "blobs_damaged"
    CLOCK_JUMPED = "clock_jumped"
    DATA_IN_QUARANTINE = "data_in_quarantine"
    DISK_HUNG = "disk_hung"
    DRIVES_SHARE_DISK = "drives_share_disk"
    MIGRATION = "migration"
    NODE_REMOVED = "node_removed"
    PEER_DOWN = "peer_down"
    PEER_WITHOUT_DATA = "peer_without_data"
    ROOT_KEY_REVOKED = "root_key_revoked"
    UPLOADS_REFUSED = "uploads_refused"
    WRITES_STALLED = "writes_stalled"
    OTHER = "other"


class StatusWarning(Struct, frozen=True):
    code: str  # A value of ``WarningCode``, or a code of a later release.
    text: str
    peer: str = ""  # The name of the node that a warning about a peer concerns.


# The wording of the releases that send no codes. It never changes.
_RELEASED_TEXTS: Final = {
    WarningCode.NODE_REMOVED: "this node was removed",
    WarningCode.PEER_DOWN: r"^(?P<peer>\S+) at \S+: "
    "(not reachable|it does not answer|silent for|connection lost|the other side)",
    WarningCode.PEER_WITHOUT_DATA: r"^(?P<peer>\S+) runs, but its directory is",
    WarningCode.ROOT_KEY_REVOKED: "the root key is revoked",
    WarningCode.DATA_IN_QUARANTINE: "has what this node had before",
    WarningCode.WRITES_STALLED: "takes writes, and has completed none",
    WarningCode.BLOBS_DAMAGED: "blobs are damaged or missing on all members",
}


def coded(code: WarningCode, texts: Iterable[str]) -> list[StatusWarning]:
    return [StatusWarning(code, text) for text in texts]


def from_released_text(text: str) -> StatusWarning:
    """Find the code of a warning from a node that sent only the text."""
    for code, pattern in _RELEASED_TEXTS.items():
        if found := re.search(pattern, text):
            return StatusWarning(code, text, **found.groupdict())
    return StatusWarning(WarningCode.OTHER, text)
