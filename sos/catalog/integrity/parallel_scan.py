"""Confirms with several processes that a large catalog is intact.

The parent reads the pages in file order, verifies the large rows, and forks a child for each run of
leaves. A child inherits its leaves in memory and does no I/O on the file. It verifies each row's
checksum, the order of the rows, and that they lie in the key range that the branch pages assign to
their leaf, so that a search finds them.
"""

import os
import sys
from collections import deque
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, NoReturn

from sos.base.errors import Corruption, Shortage
from sos.catalog.integrity.free_pages import LargeRow, Leaf, checked_content
from sos.catalog.schema.keys import STATE_KEY
from sos.catalog.schema.records import SUM_MODULUS, record_hash
from sos.catalog.store.environment import checked_copy
from sos.catalog.store.reading.scans import sum_if_sealed
from sos.host.process.child import die_with_parent

assert sys.platform == "linux"

LEAVES_PER_CHILD: Final = 2048  # Each child holds its leaves in memory.
_SUM_BYTES: Final = 16  # A pipe transfers this much atomically.


def scan_in_parallel(
    file: Path, process_count: int, on_progress: Callable[[], object] = lambda: None
) -> int | None:
    """Verify every row and page of ``file``, and return the record sum, or None after any failure.

    No process may write the file. This forks, so the caller must have no open LMDB environment. If
    the result is None or differs from the stored sum, the caller must repeat the scan in its own
    process, which then reports the damage.
    """
    run: list[Leaf] = []
    total = 0
    running: deque[_Child] = deque()
    sums: list[bytes] = []

    def start_child() -> None:
        if len(running) == process_count:
            sums.append(running.popleft().wait())
        running.append(_Child(run))
        run.clear()

    try:
        with checked_copy(file):  # The walk needs a file that LMDB accepts.
            pass
        for content in checked_content(file, on_progress, is_strict=True):
            if isinstance(content, LargeRow):
                total += _verified_sum([content.row_key], [content.value])
            else:
                run.append(content)
            if len(run) == LEAVES_PER_CHILD:
                start_child()
        if run:
            start_child()
    except Corruption, Shortage, OSError:
        return None
    finally:
        sums.extend(child.wait() for child in running)
    return sum(map(int.from_bytes, sums), total) % SUM_MODULUS if sums and all(sums) else None


class _Child:
    """A process that verifies the rows of some leaves. Raises: OSError."""

    def __init__(self, leaves: Sequence[Leaf]) -> None:
        parent = os.getpid()
        self._reading, writing = os.pipe()
        try:
            self._pid = os.fork()
            if self._pid == 0:
                _scan_and_exit(leaves, writing, parent)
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


def _scan_and_exit(leaves: Sequence[Leaf], writing: int, parent: int) -> NoReturn:
    try:
        die_with_parent(parent)
        total = sum(_verified_sum(*leaf.small_rows()) for leaf in leaves)
        os.write(writing, (total % SUM_MODULUS).to_bytes(_SUM_BYTES))
    finally:
        os._exit(0)


def _verified_sum(row_keys: list[bytes], values: list[bytes]) -> int:
    """Return the rows' part of the record sum. Raises: Corruption."""
    total = sum_if_sealed(row_keys, values)
    if total is None:
        raise Corruption("a row is corrupt")
    if STATE_KEY in row_keys:  # That row holds the sum.
        total -= record_hash(values[row_keys.index(STATE_KEY)])
    return total
