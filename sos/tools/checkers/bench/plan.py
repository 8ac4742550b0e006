"""The stores and loads of a benchmark run."""

from collections.abc import Sequence
from enum import StrEnum
from itertools import product
from typing import Final

from msgspec import Struct

from sos.base.limits import KIB, MIB
from sos.tools.checkers.prove.client import Credentials
from sos.tools.checkers.prove.s3 import Endpoint

SIZE_BYTES_MAX: Final = 1024 * MIB  # The client holds one object of each size in memory.
CONNECTIONS_MAX: Final = 1000
LARGE_BYTES: Final = MIB  # Objects of at least this size are reported in MiB/s.
SWEEP_SIZES_BYTES: Final = tuple(KIB * 4**step for step in range(9))  # 1 KiB to 64 MiB


class Operation(StrEnum):
    HEAD = "head"
    GET = "get"
    MIXED = "mixed"
    PUT = "put"


class Store(Struct, frozen=True, kw_only=True):
    """An S3 store. The connections of a load are spread evenly over its endpoints."""

    name: str
    endpoints: tuple[Endpoint, ...]
    credentials: Credentials


class Load(Struct, frozen=True):
    """One row of the report. Each connection sends its next request when it has a response."""

    operation: Operation
    size_bytes: int
    connections: int

    @property
    def name(self) -> str:
        operation = "mixed" if self.operation is Operation.MIXED else self.operation.name
        plural = "" if self.connections == 1 else "s"
        return f"{operation} {size_text(self.size_bytes)}, {self.connections} connection{plural}"

    @property
    def unit(self) -> str:
        moves_bodies = self.operation in (Operation.GET, Operation.PUT)
        return "MiB/s" if moves_bodies and self.size_bytes >= LARGE_BYTES else "requests/s"

    def rate(self, requests: int, seconds: float) -> float:
        """Return the throughput in ``unit``."""
        return requests / seconds * (self.size_bytes / MIB if self.unit == "MiB/s" else 1)


STANDARD_LOADS: Final = (
    Load(Operation.HEAD, 4 * KIB, 16),
    Load(Operation.GET, 4 * KIB, 16),
    Load(Operation.MIXED, 4 * KIB, 16),
    Load(Operation.PUT, 4 * KIB, 1),
    Load(Operation.PUT, 4 * KIB, 16),
    Load(Operation.PUT, 16 * MIB, 4),
    Load(Operation.GET, 16 * MIB, 4),
)


class Plan(Struct, frozen=True, kw_only=True):
    """In each round, every store runs every load for ``duration_s``."""

    stores: tuple[Store, ...]
    loads: tuple[Load, ...]
    rounds: int
    duration_s: float
    removes_buckets: bool = True  # False suits stores that are discarded after the run.


def choose_loads(
    operations: Sequence[Operation], sizes_bytes: Sequence[int], connections: Sequence[int]
) -> tuple[Load, ...]:
    """Return every combination of the arguments, or the standard loads if all are empty."""
    if not (operations or sizes_bytes or connections):
        return STANDARD_LOADS
    chosen = product(operations or tuple(Operation), sizes_bytes or [4 * KIB], connections or [16])
    return tuple(dict.fromkeys(Load(*combination) for combination in chosen))


def sweep_loads(operations: Sequence[Operation], connections: Sequence[int]) -> tuple[Load, ...]:
    """Return each operation, by default PUT and GET, at every size of the sweep."""
    loads = (
        Load(operation, size_bytes, count)
        for operation in operations or (Operation.PUT, Operation.GET)
        for size_bytes in SWEEP_SIZES_BYTES
        for count in connections or [_sweep_connections(size_bytes)]
    )
    return tuple(dict.fromkeys(loads))


def _sweep_connections(size_bytes: int) -> int:
    """Larger objects get fewer connections, because a turn waits for every started request."""
    if size_bytes < MIB:
        return 16
    return 8 if size_bytes < 16 * MIB else 4


def size_text(size_bytes: int) -> str:
    for unit, unit_bytes in (("MiB", MIB), ("KiB", KIB)):
        if size_bytes and size_bytes % unit_bytes == 0:
            return f"{size_bytes // unit_bytes} {unit}"
    return f"{size_bytes} B"
