"""The history types that the checkers use, from ``sos.tools.checkers.prove.history``."""

import json
from collections.abc import Iterable
from pathlib import Path

from msgspec.structs import asdict

from sos.tools.checkers.prove.history import ANY, NONE, READS, WRITES, Kind, Op, groups
from sos.tools.checkers.prove.model import verdict

__all__ = ["ANY", "NONE", "READS", "WRITES", "Kind", "Op", "groups", "verdict", "write_history"]


def write_history(path: Path, ops: Iterable[Op]) -> None:
    """Write a history as JSON lines, so that a failed run can be checked again."""
    documents = ({**asdict(op), "kind": op.kind.value} for op in ops)
    path.write_text("".join(json.dumps(document) + "\n" for document in documents))
