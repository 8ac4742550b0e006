"""Chooses between synced commits and checkpoints for the local catalog, and times checkpoints."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from sos.base.errors import FatalStop, StartRefused, is_shortage
from sos.base.features import LEVEL_CHECKPOINTS
from sos.base.reporting.telemetry import log
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.checkpoints import UNSYNCED_BYTES_MAX
from sos.cluster.bootstrap.identity import DataDirectory
from sos.cluster.health.disk_latency import SyncTimes
from sos.cluster.health.disk_space import DiskSpaceMonitor
from sos.raft.steps import RunningStep, Worker

UPDATE_S: Final = 0.5
_UPDATES_PER_CHECKPOINT: Final = 6
# A switch costs several syncs, so it needs this many measurements in a row.
_SLOW_UPDATES: Final = 3
_FAST_UPDATES: Final = 120
_EARLY_BYTES: Final = UNSYNCED_BYTES_MAX // 4  # At the limit, the writer would have to wait.
_ROOM_BYTES: Final = 4 * UNSYNCED_BYTES_MAX  # The free space that is needed beyond the reserve.


@dataclass(kw_only=True, eq=False)
class CheckpointScheduler:
    """Runs on the loop, and leaves all blocking calls to ``worker``."""

    store: CatalogStore
    directory: DataDirectory
    space: DiskSpaceMonitor
    sync_times: SyncTimes
    worker: Worker
    slow_sync_s: float  # ``CHECKPOINT_SYNC_S``, unless a test sets another value.

    def __post_init__(self) -> None:
        self._is_slow = False
        self._contrary_updates = 0
        self._unsynced_updates = 0
        self._running: RunningStep | None = None

    def update(self) -> None:
        """Call this every ``UPDATE_S``. Raises: FatalStop if a checkpoint has failed."""
        store = self.store
        self._measure()
        is_useful = self._is_slow and self._has_room() and self._is_supported()
        is_wanted = is_useful and self.directory.identity.allows_checkpoints
        if is_wanted != store.wants_checkpoints:
            log.info("core.catalog.checkpoints", enabled=is_wanted)
            store.wants_checkpoints = is_wanted
        if self._running is not None:
            if not self._running.done():
                return
            self._running.result()
            self._running = None
        self._unsynced_updates = self._unsynced_updates + 1 if store.unsynced_bytes else 0
        is_due = self._unsynced_updates >= _UPDATES_PER_CHECKPOINT
        if is_due or store.unsynced_bytes >= _EARLY_BYTES:
            self._unsynced_updates = 0
            self._running = self.worker.submit(store.take_checkpoint)
        elif is_useful and not is_wanted:
            self._running = self.worker.submit(self._exclude_older_releases)

    def _measure(self) -> None:
        if (sync_s := self.sync_times.typical_s()) is None:
            return
        is_slow = sync_s >= self.slow_sync_s
        self._contrary_updates = 0 if is_slow == self._is_slow else self._contrary_updates + 1
        if self._contrary_updates >= (_SLOW_UPDATES if is_slow else _FAST_UPDATES):
            self._is_slow = is_slow
            self._contrary_updates = 0

    def _has_room(self) -> bool:
        needed_bytes = _ROOM_BYTES if self.store.wants_checkpoints else 2 * _ROOM_BYTES
        return self.space.free_bytes >= self.space.reserve_bytes + needed_bytes

    def _is_supported(self) -> bool:
        with self.store.view() as view:
            return view.level() >= LEVEL_CHECKPOINTS and self.store.supports_checkpoints

    def _exclude_older_releases(self) -> None:
        """A later update tries again if space or descriptors are short."""
        try:
            self.directory.allow_checkpoints()
        except (StartRefused, FatalStop) as error:
            if isinstance(error, FatalStop) and not is_shortage(error):
                raise
