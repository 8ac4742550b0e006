"""Applies the journal's later entries to a catalog in memory.

After a crash, the catalog is at its last checkpoint, and only the journal has the later writes.
The stored commit index lags, so any entry may have been acknowledged, and all are applied.
"""

from pathlib import Path

from sos.base.limits import DEDUPE_ENTRIES
from sos.catalog.store.reading.views import View
from sos.catalog.store.writing.apply import Batch
from sos.cluster.bootstrap.identity import read_identity
from sos.raft.apply import decode_entry
from sos.raft.log.unapplied import read_unapplied
from sos.tools.checkers.verify.overlay import Overlay
from sos.tools.checkers.verify.readonly import ReadOnlyDisk


def replay_journal(directory: Path, stored: View) -> View:
    """Return the catalog after the last usable entry. The view is valid while ``stored`` is.

    Raises: Corruption, NewerFormat, OSError.
    """
    disk = ReadOnlyDisk()
    found = read_identity(disk, str(directory))
    if found is None:
        return stored
    overlay = Overlay(stored.transaction)
    batch = None
    for entry in read_unapplied(
        disk,
        str(directory / "journal"),
        incarnation=found.identity.incarnation,
        applied=(stored.applied_index, stored.applied_term),
    ):
        batch = batch or Batch(overlay, stored.state(), dedupe_entries=DEDUPE_ENTRIES)
        batch.apply(decode_entry(entry))
    if batch is None:
        return stored
    batch.finish()
    return View(overlay, stored.generation)
