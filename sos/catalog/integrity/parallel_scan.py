"""Confirms with several processes that a large catalog is intact.

The caller walks the pages, and forks a child for each run of leaves. The child verifies the rows
and their order, and looks up the first and last key of each leaf. A search is monotonic even in a
corrupt tree, so it then finds the keys in between too.
"""

from __future__ import annotations

import os
import sys
from collections import deque
from collections.abc import Sequence
from itertools import islice
from pathlib import Path
from typing import Final, NoReturn

from sos.base.errors import Corruption, Shortage
from sos.catalog.integrity.free_pages import Leaf, checked_leaves
from sos.catalog.schema.keys import STATE_KEY
from sos.catalog.schema.records import SUM_MODULUS
from sos.catalog.store.environment import begin, checked_copy
from sos.catalog.store.scans import sum_ordered_rows
from sos.catalog.store.views import View
from sos.host.process.child import die_with_parent

assert sys.platform == "linux"

LEAVES_PER_CHILD: Final = 8192
_SUM_BYTES: Final = 16  # A pipe transfers this much atomically.


def scan_in_parallel(file: Path, process_count: int) -> int | None:
    """Verify every row and page of ``file``, and return the record sum, or None after any failure.

    No process may write the file. This forks, so the caller must have no open LMDB environment.
    Unless the sum is right, the caller scans in its own process, and that scan reports the finding.
    """
    leaves = checked_leaves(file)
    running: deque[_Child] = deque()
    sums: list[bytes] = []
    try:
        with checked_copy(file):  # The walk needs a file that LMDB accepts.
            pass
        while run := list(islice(leaves, LEAVES_PER_CHILD)):
            if len(running) == process_count:
                sums.append(running.popleft().wait())
            running.append(_Child(file, run))
    except (Corruption, Shortage, OSError):
        return None
    finally:
        sums.extend(child.wait() for child in running)
    return sum(map(int.from_bytes, sums)) % SUM_MODULUS if sums and all(sums) else None


class _Child:
    """A process that verifies the rows of consecutive leaves. Raises: OSError."""

    def __init__(self, file: Path, leaves: Sequence[Leaf]) -> None:
        parent = os.getpid()
        self._reading, writing = os.pipe()
        try:
            self._pid = os.fork()
            if self._pid == 0:
                _scan_and_exit(file, leaves, writing, parent)
        except OSError:
            os.close(self._reading)
            raise
        finally:
            os.close(writing)

    def wait(self) -> bytes:
        """Return the rows' part of the record sum, or no bytes unless all are intact."""
        os.waitpid(self._pid, 0)
        with open(self._reading, "rb") as result:
            return result.read()


def _scan_and_exit(file: Path, leaves: Sequence[Leaf], writing: int, parent: int) -> NoReturn:
    try:
        die_with_parent(parent)
        first_keys, last_keys, row_counts = zip(*leaves, strict=True)
        with checked_copy(file) as environment, View(begin(environment), 0) as view:
            total = sum_ordered_rows(view, first_keys[0], sum(row_counts))
            if first_keys[0] <= STATE_KEY <= last_keys[-1]:  # That row holds the sum.
                total -= sum_ordered_rows(view, STATE_KEY, 1)
            if all(map(view.transaction.get, first_keys + last_keys)):
                os.write(writing, (total % SUM_MODULUS).to_bytes(_SUM_BYTES))
    finally:
        os._exit(0)
