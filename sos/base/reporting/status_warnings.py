"""The warnings in a node's status. Programs go by a warning's code, not by its text. Pure."""

from collections.abc import Iterable
from enum import StrEnum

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


def coded(code: WarningCode, texts: Iterable[str]) -> list[StatusWarning]:
    return [StatusWarning(code, text) for text in texts]
