"""The tables of dropped replicas. Pure."""

from typing import Final

from msgspec import Struct

from sos.catalog.schema import lives
from sos.catalog.schema.model import BlobId, NodeId
from sos.catalog.schema.tables import Table, declare_table


class Dropped(Struct, frozen=True):
    """A replica that was dropped at log ``index``. Its node cannot be listed for the blob."""

    index: int


class DropProgress(Struct, frozen=True, kw_only=True):
    """How often a node has cleared dropped rows, and the highest index among those rows."""

    round: int = 0
    cleared_through: int = 0


DROPPED: Final[Table[tuple[NodeId, BlobId], Dropped]] = declare_table(
    0x88,
    "dropped",
    Dropped,
    lives.LOCAL,
    secret=None,
    tag=190,
    key=lambda key: key[0].encode() + b"\x00" + key[1],
)
DROP_PROGRESS: Final[Table[NodeId, DropProgress]] = declare_table(
    0x89, "drop_progress", DropProgress, lives.LOCAL, secret=None, tag=191, key=str.encode
)


def dropped_prefix(node: NodeId) -> bytes:
    """Return the prefix of the database keys of a node's dropped rows."""
    return DROPPED.row_key((node, BlobId(b"")))
