"""The record of TLS between nodes. It holds nothing that is derived from a cluster key. Pure."""

from msgspec import Struct

from sos.shared.since import StoredEnum


class RotationPhase(StoredEnum):
    """How far a rotation of the cluster key has come. Values are stored: never reuse one."""

    TRUST = 1  # Members receive the new key and trust both keys.
    USE = 2  # Members present the new key.
    DONE = 3  # Members refuse the old key.


class NodeTlsRecord(Struct, frozen=True, kw_only=True):
    """While this row exists, the cluster requires TLS. It describes the latest key rotation."""

    rotation: int = 0  # Counts the rotations that have begun.
    phase: RotationPhase = RotationPhase.DONE
