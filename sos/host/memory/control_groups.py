"""Reads the memory limits of this process's control groups, and how much of them is in use."""

from collections.abc import Iterator
from typing import Final

from msgspec import Struct

GROUPS: Final = "/sys/fs/cgroup"
OWN_GROUPS: Final = "/proc/self/cgroup"
# The kernel throttles a group above memory.high.
_V2_LIMITS: Final = ("memory.max", "memory.high")
_V1_LIMITS: Final = ("memory.limit_in_bytes",)
# The lines of memory.stat with memory that the kernel cannot reclaim without swap.
_V2_USAGE: Final = ("anon", "shmem")
_V1_USAGE: Final = ("total_rss", "total_shmem")


class GroupLimit(Struct, frozen=True):
    limit_bytes: int
    used_bytes: int  # By all processes in and below the group, without the page cache.


def group_limits(groups: str, own_groups: str) -> Iterator[GroupLimit]:
    """Yield the limits of this process's groups and of their ancestors."""
    for line in _read(own_groups).splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers:
            yield from _limits_up(groups, path, _V2_LIMITS, _V2_USAGE)
        elif "memory" in controllers.split(","):
            yield from _limits_up(f"{groups}/memory", path, _V1_LIMITS, _V1_USAGE)


def read_counters(path: str) -> dict[str, int]:
    """Read a file in which each line has a name and a number. A missing file has none."""
    rows = (line.split() for line in _read(path).splitlines())
    return {row[0]: int(row[1]) for row in rows if row[1:] and row[1].isdecimal()}


def _limits_up(
    root: str, path: str, limit_files: tuple[str, ...], usage_names: tuple[str, ...]
) -> Iterator[GroupLimit]:
    """Yield the limits of a group and its ancestors. A container sees its own group as the root."""
    parts = path.strip("/").split("/")
    for count in range(len(parts) + 1):
        directory = "/".join([root, *parts[:count]])
        texts = (_read(f"{directory}/{name}").strip() for name in limit_files)
        if limits := [int(text) for text in texts if text.isdecimal()]:
            counters = read_counters(f"{directory}/memory.stat")
            yield GroupLimit(min(limits), sum(counters.get(name, 0) for name in usage_names))


def _read(path: str) -> str:
    try:
        with open(path) as file:
            return file.read()
    except OSError:
        return ""
