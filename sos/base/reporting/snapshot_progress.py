"""The progress of a catalog snapshot transfer, as reported to peers and in the status. Pure."""

from typing import Final, NamedTuple

from sos.base.limits import MIB

# This phrase marks an error about the receiver's disk space. An error about the source's disk says
# "its disk".
OWN_DISK_WORDS: Final = "this node's disk"


class SnapshotProgress(NamedTuple):
    """The progress of one transfer from the node named ``source``.

    ``bytes_total`` is 0 until the source has written the snapshot. ``last_error`` is the reason why
    the previous attempt failed, or empty.
    """

    source: str
    bytes_done: int
    bytes_total: int
    bytes_s: int
    last_error: str
    steps: int = 0  # Rises while the source writes the snapshot, and while the receiver checks it.

    @property
    def eta_s(self) -> float | None:
        """The remaining time at the recent rate. None if that is unknown, or nothing is left."""
        left = self.bytes_total - self.bytes_done
        return round(left / self.bytes_s, 1) if left > 0 and self.bytes_s > 0 else None

    @property
    def lacks_space(self) -> bool:
        """Whether the previous attempt failed because the receiver lacked disk space."""
        return OWN_DISK_WORDS in self.last_error

    def __str__(self) -> str:
        failed = f" (an attempt has failed: {self.last_error})" if self.last_error else ""
        return f"a copy of the catalog of {self.source} {self._step()}{failed}"

    def _step(self) -> str:
        if not self.bytes_total:
            return "is asked for"
        if self.bytes_done >= self.bytes_total:
            return f"has come, {self.bytes_total / MIB:.1f} MiB, and is being checked"
        return (
            f"is on its way, {self.bytes_done / MIB:.1f} of {self.bytes_total / MIB:.1f} MiB, "
            f"{self.bytes_s / MIB:.1f} MiB/s"
        )
