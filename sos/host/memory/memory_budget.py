"""Finds a node's memory limit, divides it into budgets, and accounts for reservations.

The budgets let a small machine reject requests before it runs out of memory.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from msgspec import Struct

from sos.base.errors import QueueFull
from sos.base.limits import KIB, MIB, READ_AHEAD_BYTES_MAX, STREAMED_BYTES_MAX
from sos.host.memory.control_groups import GROUPS, OWN_GROUPS, group_limits, read_counters
from sos.host.resources import physical_memory_bytes

# The idle size of the supervisor, the core and the admin process together, and of each gateway.
_CORE_BYTES: Final = 80 * MIB
_GATEWAY_BYTES: Final = 48 * MIB
# The resident size of an idle gateway is about 64 MiB, because it includes the pages that all
# processes share. Under the smallest budget, its uploads and responses need 48 MiB beyond that.
_SHORT_AT_BYTES_MIN: Final = 112 * MIB


class MemoryBudget:
    """Counts the bytes that requests have reserved, against a limit."""

    __slots__ = ("_limit_bytes", "free_bytes")

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self.free_bytes = limit_bytes  # Negative while the budget is overdrawn.

    @property
    def used_bytes(self) -> int:
        return self._limit_bytes - self.free_bytes

    def take(self, size_bytes: int) -> None:
        """Reserve ``size_bytes`` unconditionally. The caller must ``release`` them."""
        self.free_bytes -= size_bytes

    def release(self, size_bytes: int) -> None:
        """Return bytes that ``take`` reserved."""
        self.free_bytes += size_bytes

    @contextmanager
    def admit(self, size_bytes: int, what: str, *, other_bytes: int = 0) -> Iterator[None]:
        """Reserve ``size_bytes`` for the duration of the block.

        ``other_bytes`` is memory that counts against the limit but is tracked elsewhere. A request
        is always admitted when nothing is reserved, so that even an oversized one can complete.

        Raises: QueueFull, with ``what`` in its message, if the reservation does not fit.
        """
        if self.free_bytes < self._limit_bytes and size_bytes + other_bytes > self.free_bytes:
            raise QueueFull(f"no memory is left for another {what}")
        self.free_bytes -= size_bytes
        try:
            yield
        finally:
            self.free_bytes += size_bytes


class MemorySizes(Struct, frozen=True, kw_only=True):
    """One gateway's budgets in bytes, for ``uploads``, ``responses`` and their ``read_ahead``.

    Above a resident size of ``short_at``, the gateway rejects new work. The memory beyond that is
    for requests in progress.
    """

    uploads: int
    responses: int
    read_ahead: int
    short_at: int


def sizes_for(memory_bytes: int, gateways: int) -> MemorySizes:
    """Divide the memory beyond the idle processes: half for uploads, a quarter for responses."""
    rest = max(memory_bytes - _CORE_BYTES - gateways * _GATEWAY_BYTES, 64 * MIB) // gateways
    responses = min(STREAMED_BYTES_MAX, rest // 4)
    return MemorySizes(
        uploads=rest // 2,
        responses=responses,
        read_ahead=min(READ_AHEAD_BYTES_MAX, rest // 4 - responses),
        short_at=max(_GATEWAY_BYTES + rest * 3 // 4, _SHORT_AT_BYTES_MIN),
    )


def gateways_for(memory_bytes: int, cores: int) -> int:
    """Return the default number of gateways, leaving each enough memory to work."""
    return max(1, min(cores, 4, (memory_bytes - _CORE_BYTES) // (2 * _GATEWAY_BYTES)))


def memory_bytes(groups: str = GROUPS, own_groups: str = OWN_GROUPS) -> int:
    """Return the machine's memory, or the lowest limit of this process's control groups."""
    limits = [group.limit_bytes for group in group_limits(groups, own_groups)]
    return min([physical_memory_bytes(), *limits])


def spare_memory_bytes(
    groups: str = GROUPS, own_groups: str = OWN_GROUPS, machine: str = "/proc/meminfo"
) -> int:
    """Return how much more this process can allocate before its group or the machine runs out."""
    available_kib = read_counters(machine).get("MemAvailable:")
    machine_bytes = physical_memory_bytes() if available_kib is None else available_kib * KIB
    spare = [group.limit_bytes - group.used_bytes for group in group_limits(groups, own_groups)]
    return max(0, min([machine_bytes, *spare]))
