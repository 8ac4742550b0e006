"""Cuts a sequence into runs of bounded size. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TypeVar

_T = TypeVar("_T")


def runs(items: list[_T], size_of: Callable[[_T], int], size: int) -> Iterator[list[_T]]:
    """``items`` in order; a run ends with the item that brings it to ``size``."""
    start = total = 0
    for stop, item in enumerate(items, 1):
        total += size_of(item)
        if total >= size or stop == len(items):
            yield items[start:stop]
            start, total = stop, 0
