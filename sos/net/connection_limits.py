"""How many connections a port takes, and which give way: strangers must keep no node out (faults.md 44, 86)."""

from __future__ import annotations

import resource
from collections.abc import Callable, Collection
from typing import TypeVar

T = TypeVar("T")


def descriptors_max() -> int:
    """Ask anew each time: the limit of a running process can be changed."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def places(most: int, *, share: int) -> int:
    """``most``, or one in ``share`` of this process's descriptors if that is less."""
    return max(min(most, descriptors_max() // share), 1)


def giving_way(strangers: Collection[T], host_of: Callable[[T], str], *, most: int) -> list[T]:
    """Which of ``strangers``, oldest first, go so that ``most`` are left: the oldest of the host that has the most.

    By age alone a flood would push out each node before it has proved the key.
    """
    if len(strangers) <= most:
        return []
    by_host: dict[str, list[T]] = {}
    for one in strangers:
        by_host.setdefault(host_of(one), []).append(one)
    return [max(by_host.values(), key=len).pop(0) for _ in range(len(strangers) - most)]
