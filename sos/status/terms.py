"""The words with which findings and warnings refer to nodes or to drives. Pure."""

from collections.abc import Iterable, Sequence

from sos.base.reporting.log_text import printable
from sos.status.drive_types import DriveStatus


class Terms:
    """Refers to members as drives in a store on several drives, and otherwise as nodes.

    Such a store runs a node on each drive, but its operator knows only the drives' paths.
    """

    def __init__(self, drives: Sequence[DriveStatus]) -> None:
        self._paths = {drive.name: printable(drive.path) for drive in drives if drive.name}
        self.node = "drive" if drives else "node"
        self.member = "drive" if drives else "member"
        self.stop = "take out" if drives else "stop"

    def name(self, member: str) -> str:
        """Name a drive by its path, because after a swap the member d2 may be at /mnt/d1."""
        return self._paths.get(member, member)

    def names(self, members: Iterable[str]) -> str:
        return ", ".join(map(self.name, members))

    def legend(self) -> str:
        """Return a suffix that explains the member names in a text that was worded elsewhere."""
        pairs = ", ".join(f"{name} is {path}" for name, path in self._paths.items())
        return f" ({pairs})" if pairs else ""
