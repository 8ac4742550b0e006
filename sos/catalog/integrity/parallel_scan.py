"""Divides the startup scan of a catalog among several processes.

This can only confirm an intact catalog. After any failure, the caller scans in its own process, and
that scan reports the finding.
"""

from __future__ import annotations

import os
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NoReturn

from sos.catalog.schema.records import SUM_MODULUS
from sos.catalog.store.environment import begin, checked_copy
from sos.catalog.store.views import View
from sos.host.process.child import die_with_parent

_SUM_BYTES: Final = 16  # A pipe transfers this much atomically.


def scan_in_parallel(file: Path, process_count: int) -> int | None:
    """Verify every row of ``file``, and return the record sum. Return None if any process failed.

    No process may write the file. This forks, so the caller must have no open LMDB environment.
    """
    parent = os.getpid()
    try:
        reading, writing = os.pipe()
        with ExitStack() as children, open(reading, "rb") as results:
            with open(writing, "wb"):
                for number in range(process_count):
                    if (child := os.fork()) == 0:
                        _scan_and_exit(file, writing, parent, share=(number, process_count))
                    children.callback(os.waitpid, child, 0)
            sums = list(iter(lambda: results.read(_SUM_BYTES), b""))
    except OSError:
        return None
    if len(sums) != process_count:
        return None
    return sum(int.from_bytes(part, "big") for part in sums) % SUM_MODULUS


def _scan_and_exit(file: Path, writing: int, parent: int, *, share: tuple[int, int]) -> NoReturn:
    """The body of a child process. It writes its sum only if all its rows are intact."""
    try:
        die_with_parent(parent)
        with checked_copy(file) as environment, View(begin(environment), 0) as view:
            os.write(writing, view.scan_digest(share=share).to_bytes(_SUM_BYTES, "big"))
    finally:
        os._exit(0)
