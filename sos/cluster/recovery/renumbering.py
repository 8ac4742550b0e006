"""Makes the copy of a single node continue with unused numbers, below ``LEVEL_SAFE_DEFAULTS``.

Such a catalog cannot record skipped numbers, so the log index itself skips. To every release, the
result looks like an installed snapshot, and a start finishes an interrupted install.
"""

from contextlib import closing

from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.base.limits import MIB
from sos.base.timing.clock import Clock, IdSource
from sos.catalog.schema.numbering import RANDOM_SKIP_BYTES, fresh_start, index_by_clock
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.bootstrap.identity import DataDirectory
from sos.cluster.recovery.salvage import journal_of
from sos.cluster.schedulers.snapshot_install import encode_point
from sos.host.storage.disk import give_all_to_owner
from sos.host.storage.disk_interface import Disk
from sos.raft.apply import decode_entry
from sos.raft.engine import NO_OP
from sos.raft.snapshot import SnapshotPoint


def renumber(disk: Disk, directory: DataDirectory, clock: Clock, ids: IdSource) -> None:
    """Skip log indexes in the locked, intact directory of the only member. Raises: FatalStop."""
    path = directory.part("catalog")
    with closing(CatalogStore.open(path)) as store, closing(journal_of(disk, directory)) as journal:
        with store.view() as view:
            is_needed = view.level() < LEVEL_SAFE_DEFAULTS
        if is_needed:
            # The only member would commit its whole log at its next start.
            while entries := journal.read_entries(store.applied()[0] + 1, 4096, 4 * MIB):
                store.apply([decode_entry(entry) for entry in entries])
            applied, term = store.applied()
            random = ids.random_bytes(RANDOM_SKIP_BYTES)
            index = fresh_start(applied + 2, index_by_clock(clock.wall_ms()), random)
            boundary = ((NO_OP, index - 1, term), (NO_OP, index, term))
            point = SnapshotPoint(index=index, term=term, entries=boundary)
            store.continue_at(index, encode_point(point))
            store.sync()
            journal.reset_to(list(boundary))
    give_all_to_owner(path)
