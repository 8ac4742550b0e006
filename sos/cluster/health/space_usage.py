"""Measures the disk space that a node takes besides its blobs."""

from __future__ import annotations

from sos.base.values import value
from sos.catalog.store.catalog_store import CatalogStore
from sos.raft.log.journal import FileJournal


@value()
class SpaceUsage:
    """The last three fields add up to the size of the catalog and the journal on disk."""

    catalog_live_bytes: int  # The pages that hold rows. A compaction leaves about this much.
    catalog_file_bytes: int  # The pages that hold rows, and the free pages between them.
    journal_bytes: int  # The retained log entries.
    preallocated_bytes: int  # Reserved for the next writes to the journal and the catalog.


def measure_space(store: CatalogStore, journal: FileJournal) -> SpaceUsage:
    """Return the usage from counters in memory, without any I/O."""
    space = store.space()
    return SpaceUsage(
        catalog_live_bytes=space.live_bytes,
        catalog_file_bytes=space.live_bytes + space.free_bytes,
        journal_bytes=journal.retained_bytes,
        preallocated_bytes=journal.preallocated_bytes + store.preallocated_bytes,
    )
