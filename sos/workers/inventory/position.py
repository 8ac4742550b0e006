"""The position of an inventory pass, and the file that preserves it across restarts."""

from contextlib import suppress
from pathlib import Path

from msgspec import DecodeError, Struct, json

from sos.catalog.schema.model import NodeId
from sos.host.filesystem.anchor import overwrite


class Position(Struct, kw_only=True):
    node: NodeId
    began_ms: int
    after: bytes = b""  # Every difference up to this id is recorded.


def load_position(path: Path, node: NodeId) -> Position | None:
    """Return the saved position, or None if it is missing, torn or from another incarnation."""
    try:
        position = json.decode(path.read_bytes(), type=Position)
    except OSError, DecodeError, UnicodeError:
        return None
    return position if position.node == node else None


def save_position(path: Path, position: Position | None) -> None:
    """Save or clear the position. It is not synced, because an older one only repeats some work."""
    with suppress(OSError):
        overwrite(path, b"" if position is None else json.encode(position))
