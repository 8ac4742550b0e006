"""Measures the catalogs of a running store for ``soak.py``."""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing
from itertools import islice
from math import prod
from pathlib import Path
from typing import Final

from _soak_load import EXPIRING

from sos.base.limits import MIB
from sos.catalog.integrity.free_pages import highest_page
from sos.catalog.schema import keys
from sos.catalog.schema.all_tables import ALL_TABLES
from sos.catalog.store.environment import DATA_FILE, generation_directory
from sos.catalog.store.reader import CatalogReader

_VIEW_ROWS: Final = 2000  # A long view would stop the reuse of pages, and so grow the catalog.
_REQUEST_ID_BYTES: Final = 16


def measure_catalogs(directories: Sequence[Path]) -> dict[str, float]:
    """Return the rows of the first catalog, and the summed space of all."""
    found = _count_rows(directories[0])
    for directory in directories:
        try:
            found.update(_measure_space(directory))
        except FileNotFoundError:  # A compaction has just replaced the file.
            found.update(_measure_space(directory))
    return dict(found)


def _count_rows(directory: Path) -> Counter[str]:
    found = Counter({"expiring rows": 0, "commands count": 0})
    with closing(CatalogReader(directory)) as reader:
        for table in ALL_TABLES:
            row_count = 0
            size_bytes = 0
            for key, value in _rows(reader, table.prefix):
                row_count += 1
                size_bytes += len(key) + len(value)
                if table.prefix == keys.OBJECT:
                    found["expiring rows"] += EXPIRING.encode() in key
                elif table.prefix == keys.REQUESTS_OF:
                    found["commands count"] += len(value) // _REQUEST_ID_BYTES
            found[f"{table.name} rows"] = row_count
            found[f"{table.name} bytes"] = size_bytes
        with reader.view() as view:
            found["entries count"] = view.applied_index
            found["terms count"] = view.state().term
    return found


def _rows(reader: CatalogReader, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
    start = prefix
    while True:
        with reader.view() as view:
            rows = list(islice(view.scan_rows(prefix, start), _VIEW_ROWS + 1))
        yield from rows[:_VIEW_ROWS]
        if len(rows) <= _VIEW_ROWS:
            return
        start = rows[-1][0]


def _measure_space(directory: Path) -> dict[str, float]:
    with closing(CatalogReader(directory)) as reader:
        live_bytes = reader.live_bytes()
        file = generation_directory(directory, reader.generation) / DATA_FILE
    used_bytes = prod(highest_page(file))
    return {
        "live_pages disk_mib": live_bytes / MIB,
        "free_pages disk_mib": (used_bytes - live_bytes) / MIB,
        "reserve disk_mib": (file.stat().st_blocks * 512 - used_bytes) / MIB,
    }
