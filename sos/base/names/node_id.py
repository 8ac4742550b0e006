"""The parts of a node id, ``name@incarnation``. Pure."""

import re
from typing import Final

# Apply checks log entries against this pattern, so changing it needs a new feature level.
NODE_ID: Final = re.compile(r"[a-z0-9-]{1,32}@[0-9a-f]{16}")


def name_of(node: str) -> str:
    """Return the name, which a node keeps when its data directory is replaced."""
    return node.partition("@")[0]


def incarnation_of(node: str) -> str:
    """Return the incarnation, which identifies one data directory. Empty for a bare name."""
    return node.partition("@")[2]
