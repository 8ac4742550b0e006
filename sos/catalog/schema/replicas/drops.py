"""The commands for dropping surplus replicas. Pure.

See docs/internals/blob-lifecycle.md, "Dropping a replica".
"""

from typing import Final

from sos.base.values import value
from sos.catalog.schema.model import BlobId, NodeId

DROPS_MAX: Final = 256  # For one command. Each blob blocks the apply loop of every member briefly.


@value()
class Surplus:
    """The replica of ``blob`` on ``node``, and the holders whose replicas stay."""

    blob: BlobId
    node: NodeId
    keep: tuple[NodeId, ...]


@value()
class DropReplicas:
    """Remove holders from blobs. Each node in ``keep`` has just verified its replica."""

    replicas: tuple[Surplus, ...]


@value()
class ClearDropped:
    """Delete dropped rows of ``node`` and end its ``round``, unless that round has ended."""

    node: NodeId
    round: int
    blobs: tuple[BlobId, ...]


DropCommand = DropReplicas | ClearDropped
