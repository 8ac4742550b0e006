"""How far a copy of the catalog is: as cores tell it, `/status` shows it, and a person reads it. Pure."""

from __future__ import annotations

from typing import Final, NamedTuple

from sos.base.limits import MIB

# In the error of a node that has too little for the copy; its source says "its disk".
OWN_DISK_WORDS: Final = "this node's disk"


class CatalogCopy(NamedTuple):
    """``source``: the name of who gives it. ``bytes_total`` is 0 until that one has written it.

    ``last_error``: why the attempt before this one failed; empty if there was none.
    """

    source: str
    bytes_done: int
    bytes_total: int
    bytes_s: int
    last_error: str

    @property
    def eta_s(self) -> float | None:
        """Until the last byte is here, at the recent rate; None if that is not known, or over."""
        left = self.bytes_total - self.bytes_done
        return round(left / self.bytes_s, 1) if left > 0 and self.bytes_s > 0 else None

    @property
    def lacks_room(self) -> bool:
        """Whether the disk of who gets it was too small at the last look."""
        return OWN_DISK_WORDS in self.last_error

    def __str__(self) -> str:
        failed = f" (an attempt has failed: {self.last_error})" if self.last_error else ""
        return f"a copy of the catalog of {self.source} {self._step()}{failed}"

    def _step(self) -> str:
        if not self.bytes_total:
            return "is asked for"
        if self.bytes_done >= self.bytes_total:
            return f"has come, {self.bytes_total / MIB:.1f} MiB, and is being checked"
        return f"is on its way, {self.bytes_done / MIB:.1f} of {self.bytes_total / MIB:.1f} MiB, {self.bytes_s / MIB:.1f} MiB/s"
