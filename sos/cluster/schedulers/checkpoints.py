"""Chooses between synced commits and checkpoints for the local catalog, and times checkpoints."""

from dataclasses import dataclass
from typing import Final

from sos.base.errors import FatalStop, StartRefused, is_shortage
from sos.base.reporting.telemetry import log
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.checkpoints import UNSYNCED_BYTES_MAX
from sos.cluster.bootstrap.identity import DataDirectory
from sos.cluster.health.disk_latency import SyncTimes
from sos.cluster.health.disk_space import DiskSpaceMonitor
from sos.raft.steps import RunningStep, Worker

UPDATE_S: Final = 0.5
_UPDATES_PER_CHECKPOINT: Final = 6
# A change of mode costs several syncs, so it needs this many slow or fast measurements in a row.
_SLOW_UPDATES: Final = 3
_FAST_UPDATES: Final = 120
# A checkpoint starts early at this size, because the writer has to wait for one at
# ``UNSYNCED_BYTES_MAX``.
_EARLY_CHECKPOINT_BYTES: Final = UNSYNCED_BYTES_MAX // 4
_FREE_BYTES_MIN: Final = 4 * UNSYNCED_BYTES_MAX  # The free space that is needed beyond the reserve.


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
        would_help = self._is_slow and self._has_free_space() and store.supports_checkpoints
        is_wanted = would_help and self.directory.identity.allows_checkpoints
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
        if is_due or store.unsynced_bytes >= _EARLY_CHECKPOINT_BYTES:
            self._unsynced_updates = 0
            self._running = self.worker.submit(store.take_checkpoint)
        elif would_help and not is_wanted:
            self._running = self.worker.submit(self._exclude_older_releases)

    def _measure(self) -> None:
        """Update ``_is_slow`` once enough consecutive measurements have contradicted it."""
        if (sync_s := self.sync_times.typical_s()) is None:
            return
        is_slow = sync_s >= self.slow_sync_s
        self._contrary_updates = 0 if is_slow == self._is_slow else self._contrary_updates + 1
        if self._contrary_updates >= (_SLOW_UPDATES if is_slow else _FAST_UPDATES):
            self._is_slow = is_slow
            self._contrary_updates = 0

    def _has_free_space(self) -> bool:
        """Turning checkpoints on needs twice the space of keeping them on, to avoid flapping."""
        needed_bytes = _FREE_BYTES_MIN if self.store.wants_checkpoints else 2 * _FREE_BYTES_MIN
        return self.space.free_bytes >= self.space.reserve_bytes + needed_bytes

    def _exclude_older_releases(self) -> None:
        """Upgrade the identity file, so that releases without checkpoints refuse the directory.

        If disk space or file descriptors are short, a later update tries again.
        """
        try:
            self.directory.allow_checkpoints()
        except (StartRefused, FatalStop) as error:
            if isinstance(error, FatalStop) and not is_shortage(error):
                raise
