"""The tables that hold object records, for code that must visit every record. Pure."""

from __future__ import annotations

from typing import Final

from sos.catalog.schema import keys
from sos.catalog.schema.history_tables import IMAGES

# Each record references its body, and can hold a wrapped data key.
OBJECT_TABLES: Final = (*keys.OBJECTS, keys.VERSION, IMAGES.prefix)


def is_pointer(row_key: bytes, tree: keys.Tree = keys.OBJECTS) -> bool:
    """Return whether a row belongs to ``tree``, and points to a deeper node."""
    node_bytes = 8 if row_key.startswith(tree.root) else keys.NODE_BYTES
    return len(row_key) - keys.PREFIX_BYTES - node_bytes > keys.PIECE and row_key.startswith(tree)
