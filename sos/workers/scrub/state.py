"""The position of a scrub pass, and the file that preserves it across restarts."""

import json
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from sos.catalog.schema.model import NodeId
from sos.host.filesystem.anchor import overwrite

_VERSION: Final = 1  # A file without a version field also has this version.


@dataclass(slots=True, kw_only=True)
class Position:
    """The position and counters of one pass."""

    is_in_catalog: bool = False  # If true, all blobs are done and ``after`` is a database key.
    after: bytes = b""
    # The last key of the current table when the pass entered it. Not persisted.
    table_end: bytes = b""
    blobs_done: int = 0
    bytes_done: int = 0
    # The total when the pass started or resumed. The catalog's total shrinks as the pass reports
    # losses. Not persisted.
    bytes_total: int = field(default=0, compare=False)
    began_ms: int | None = field(default=None, compare=False)  # None for a manual pass.
    found: int = 0
    unreadable: int = 0  # Replicas that exist but could not be read.


class SavedScrubState(NamedTuple):
    """The rate-limited pass's position, and the results of the last complete pass."""

    position: Position
    last_pass_ms: int | None = None
    last_unreadable: int = 0
    paced_s: int = 0  # How long the last rate-limited pass took.


class ScrubStateFile:
    """Persists the rate-limited pass's position. The file is only a hint, so it is never synced."""

    def __init__(self, path: Path, node: NodeId) -> None:
        """The file is valid only for the incarnation ``node``.

        A node gets a new incarnation after its catalog was damaged, and then has to read all its
        files again.
        """
        self._path = path
        self._node = node

    def load(self) -> SavedScrubState:
        """Load the saved state. A torn, missing or newer file gives a fresh start."""
        try:
            document = json.loads(self._path.read_text("utf-8"))
            if document.get("version", _VERSION) > _VERSION:
                return SavedScrubState(Position())
            if document["node"] != self._node:
                return SavedScrubState(Position())
            last = document["last_pass_ms"]
            began_ms = document.get("began_ms")
            position = Position(
                began_ms=None if began_ms is None else int(began_ms),
                is_in_catalog=bool(document["is_in_catalog"]),
                after=bytes.fromhex(document["after"]),
                blobs_done=int(document["blobs_done"]),
                bytes_done=int(document["bytes_done"]),
                found=int(document["found"]),
                unreadable=int(document.get("unreadable", 0)),
            )
            unreadable = int(document.get("last_unreadable", 0))
            last_pass_ms = None if last is None else int(last)
            paced_s = int(document.get("paced_s", 0))
            return SavedScrubState(position, last_pass_ms, unreadable, paced_s)
        except OSError, ValueError, KeyError, TypeError, AttributeError:
            return SavedScrubState(Position())

    def save(
        self,
        position: Position,
        last_pass_ms: int | None,
        last_unreadable: int = 0,
        paced_s: int = 0,
    ) -> None:
        document = {
            "node": self._node,
            "version": _VERSION,
            "is_in_catalog": position.is_in_catalog,
            "after": position.after.hex(),
            "blobs_done": position.blobs_done,
            "bytes_done": position.bytes_done,
            "found": position.found,
            "unreadable": position.unreadable,
            "last_pass_ms": last_pass_ms,
            "last_unreadable": last_unreadable,
            "began_ms": position.began_ms,
            "paced_s": paced_s,
        }
        with suppress(OSError):  # On a full disk, the pass starts over after a restart.
            overwrite(self._path, json.dumps(document).encode())
