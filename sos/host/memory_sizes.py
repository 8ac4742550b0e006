"""How much memory a node may take, and what its parts get of it: a small machine says no before it is full."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from sos.base.errors import QueueFull
from sos.base.limits import MIB, STREAMED_BYTES_MAX

# Measured at rest: the supervisor with the core, and each gateway.
_CORE_BYTES: Final = 80 * MIB
_GATEWAY_BYTES: Final = 48 * MIB
_GROUPS: Final = "/sys/fs/cgroup"


class MemoryBudget:
    """Counts the bytes that requests have reserved, against a limit."""

    __slots__ = ("_limit_bytes", "free_bytes")

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self.free_bytes = limit_bytes  # Negative while the budget is overdrawn.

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


@dataclass(frozen=True, slots=True, kw_only=True)
class MemorySizes:
    """Bytes that one gateway may hold: of ``uploads`` on their way in, and of ``answers`` on their way out.

    ``short_at``: who holds more in all, for whatever it is, refuses newcomers; the rest is for what is under way.
    """

    uploads: int
    answers: int
    short_at: int


def sizes_for(memory_bytes: int, gateways: int) -> MemorySizes:
    """Half of what is left beside the processes for uploads, a quarter for answers, a quarter for everything else."""
    rest = max(memory_bytes - _CORE_BYTES - gateways * _GATEWAY_BYTES, 64 * MIB) // gateways
    return MemorySizes(
        uploads=rest // 2,
        answers=min(STREAMED_BYTES_MAX, rest // 4),
        short_at=_GATEWAY_BYTES + rest * 3 // 4,
    )


def gateways_for(memory_bytes: int, cores: int) -> int:
    """How many gateways a node starts if nobody says: each needs room to work."""
    return max(1, min(cores, 4, (memory_bytes - _CORE_BYTES) // (2 * _GATEWAY_BYTES)))


def memory_bytes(groups: str = _GROUPS, own_groups: str = "/proc/self/cgroup") -> int:
    """What this process may take: the machine's memory, or less if one of its control groups says so."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    try:
        with open(own_groups) as file:
            lines = file.read().splitlines()
    except OSError:
        return limits[0]
    for line in lines:
        _, controllers, path = line.split(":", 2)
        if not controllers:
            limits += _limits_up(groups, path, "memory.max")
            limits += _limits_up(groups, path, "memory.high")  # the kernel throttles above it
        elif "memory" in controllers.split(","):
            limits += _limits_up(f"{groups}/memory", path, "memory.limit_in_bytes")
    return min(limits)


def _limits_up(root: str, path: str, name: str) -> list[int]:
    """The limits of a group and of those above it; a container sees its own group as the root."""
    found = []
    parts = path.strip("/").split("/")
    for count in range(len(parts) + 1):
        try:
            with open("/".join([root, *parts[:count], name])) as file:
                text = file.read().strip()
        except OSError:
            continue
        if text.isdecimal():
            found.append(int(text))
    return found
