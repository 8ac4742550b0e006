"""The commands for dropping surplus replicas. Pure.

See docs/internals/blob-lifecycle.md, "Dropping a replica".
"""

from typing import Final

from msgspec import Struct

from sos.catalog.schema.footprints import footprint, no_keys
from sos.catalog.schema.model import BlobId, NodeId

DROPS_MAX: Final = 256  # For one command. Each blob blocks the apply loop of every member briefly.


class Surplus(Struct, frozen=True, kw_only=True):
    """The replica of ``blob`` on ``node``, and the holders whose replicas stay."""

    blob: BlobId
    node: NodeId
    keep: tuple[NodeId, ...]


class DropReplicas(Struct, frozen=True, kw_only=True):
    """Remove holders from blobs. Each node in ``keep`` has just verified its replica."""

    replicas: tuple[Surplus, ...]


@footprint(no_keys)
class ClearDropped(Struct, frozen=True, kw_only=True):
    """Delete dropped rows of ``node`` and end its ``round``, unless that round has ended."""

    node: NodeId
    round: int
    blobs: tuple[BlobId, ...]


DropCommand = DropReplicas | ClearDropped
