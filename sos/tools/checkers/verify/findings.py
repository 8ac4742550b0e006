"""The findings and progress reports of a verification. Pure."""

from typing import Any, Final

from msgspec import Struct
from msgspec.structs import asdict

FINDINGS_MAX: Final = 1000  # per part, because a failed disk would list every blob


class Finding(Struct, frozen=True, kw_only=True):
    """One finding. ``is_damage`` means that data is lost or altered; otherwise it is a note."""

    part: str  # identity, journal, catalog, blobs
    where: str  # a path relative to the directory, or a catalog row
    what: str
    is_damage: bool = True

    def plain(self) -> dict[str, Any]:
        return asdict(self)

    def line(self) -> str:
        """Format the finding for the terminal."""
        kind = "damage" if self.is_damage else "note"
        return f"{kind}: {self.part}: {self.where + ': ' if self.where else ''}{self.what}"


class Progress(Struct, frozen=True, kw_only=True):
    """The progress within one part. ``total`` is 0 while it is unknown."""

    part: str
    done: int
    total: int
    unit: str  # "bytes", "records"


def shortage_message(error: BaseException) -> str:
    """Return the message for a verification that ran out of descriptors or memory."""
    return (
        f"not checked to the end ({str(error) or 'out of memory'}): this does not mean that the "
        "directory is damaged; free memory or raise `ulimit -n`, and run it again"
    )
