"""Compacts the catalog's file. A compaction starts at once if the disk is nearly full.

LMDB reuses the pages of deleted rows, but never returns them to the file system, where blobs need
the space. ``compaction_turns`` starts the compactions that can wait.

A compaction installs a copy without free pages as a new generation. It changes no row and writes no
log entry. Apply pauses meanwhile, but the node still stores entries and votes. An automatic
compaction resumes apply after 2 s, and discards the copy if any transaction has committed by its
end. Open views, exports and snapshot copies keep reading the old file, whose space returns when
they close. Punching holes instead would be unsafe, because LMDB's free list has no checksum.
"""

import asyncio
from collections.abc import Callable
from math import inf
from pathlib import Path
from typing import Final

from sos.base.errors import EXIT_DISK, Corruption, FatalStop, Shortage
from sos.base.failpoints import hit
from sos.base.free_space import Purpose
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import LmdbError
from sos.cluster.health.disk_space import DiskSpaceMonitor
from sos.cluster.peers.messages import Outcome
from sos.cluster.schedulers.snapshot_install import encode_point, installed_at
from sos.host.storage.io_errors import is_disk_fault

_RETRY_S: Final = 60.0  # Each attempt delays deletes and reads.
# On a full disk, uploads can take the space that the copy needs, but they are soon rejected and
# free it again. The first retry therefore comes early.
_FIRST_RETRY_S: Final = 1.0
_UPLOAD_CLEANUP_S: Final = 0.5  # An upload that ran out of space deletes its file in this time.
_RETRY_FACTOR: Final = 100  # Failed automatic attempts take at most 1% of the time.


class Compaction:
    """Replaces the catalog with a compacted copy.

    No entry may be applied while ``pauses_apply`` is true. The copy would not contain the entry,
    so an entry that is applied after the pause has ended makes the compaction fail.
    """

    def __init__(
        self,
        *,
        store: CatalogStore,
        disk: DiskSpaceMonitor,
        clock: Clock,
        on_swapped: Callable[[], None],
        release_store: Callable[[], None] = lambda: None,
    ) -> None:
        """``release_store`` ends the writes of another thread, so that the loop may write."""
        self._release_store = release_store
        self._store = store
        self._disk = disk
        self._clock = clock
        self._on_swapped = on_swapped
        self._task: asyncio.Task[None] | None = None
        self._pause_ends_s = -inf
        self._failed_at = -inf
        self._attempt_s = 0.0  # The duration of the last failed attempt.
        self._back_off_s = 0.0  # The wait before an urgent retry. It doubles with each failure.
        self.outcome: Outcome | None = None  # The outcome of the last compaction.
        self._live_bytes = 0  # The live size at the previous check, to detect ongoing deletes.
        self._has_handed_over = False

    @property
    def is_running(self) -> bool:
        return self._task is not None

    @property
    def pauses_apply(self) -> bool:
        return self.is_running and self._clock.monotonic() < self._pause_ends_s

    @property
    def may_retry(self) -> bool:
        """Whether the last failure is old enough for a compaction that is not urgent."""
        wait_s = max(_RETRY_S, _RETRY_FACTOR * self._attempt_s)
        return self._clock.monotonic() - self._failed_at >= wait_s

    def copied_bytes(self) -> int:
        """Return the progress of the running compaction, or 0."""
        try:
            return self._store.compacted_file.stat().st_size if self.is_running else 0
        except OSError:
            return 0

    def start(self, *, pause_s_max: float = inf) -> None:
        """Start a compaction that pauses apply for at most ``pause_s_max``."""
        assert not self.is_running
        self._pause_ends_s = self._clock.monotonic() + pause_s_max
        self._task = asyncio.get_running_loop().create_task(self._run())
        self._task.add_done_callback(self._ended)

    def update(self, hand_over: Callable[[], bool]) -> None:
        """Start a compaction if the disk needs one. This is called once a second.

        ``hand_over`` starts a leadership transfer if this node is the leader, and returns whether
        it did.
        """
        if not self._is_due():
            self._has_handed_over = False
        elif not self._has_handed_over and hand_over():
            self._has_handed_over = True
        else:
            self.start()

    def _is_due(self) -> bool:
        """Return whether to compact now.

        The copy must fit on the disk and free enough space for writes to resume, and the live data
        must have stopped shrinking.
        """
        if self.is_running or not self._disk.is_tight:
            return False
        space = self._store.space()
        is_shrinking = space.live_bytes < self._live_bytes
        self._live_bytes = space.live_bytes
        return (
            not is_shrinking
            and space.live_bytes <= self._disk.free_bytes - self._disk.floor_bytes
            and self._disk.is_relieved_by(space.free_bytes)
            and self._clock.monotonic() - self._failed_at >= self._back_off_s
        )

    def needs_journal_space(self) -> bool:
        """Return whether the journal should give up the entries that it keeps for lagging members.

        Those entries must not use the space that deletes or erasure coding need. They must not
        prevent a compaction either, if the catalog is mostly free pages but its copy does not fit.
        """
        disk = self._disk
        if disk.free_bytes < Purpose.EXCHANGE.kept_bytes(disk.reserve_bytes):
            return True
        if not disk.is_tight:
            return False
        space = self._store.space()
        does_copy_fit = space.live_bytes <= disk.free_bytes - disk.floor_bytes
        is_mostly_free = space.free_bytes > space.live_bytes
        return is_mostly_free and not does_copy_fit

    async def wait(self) -> None:
        """Wait until no compaction thread reads the catalog."""
        if self._task is not None:
            await asyncio.wait((self._task,))

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._task = None
        if not task.cancelled():
            # A bug or a FatalStop reaches the event loop's handler, which stops the process.
            task.result()

    async def _run(self) -> None:
        store = self._store
        self._release_store()
        store.commit()
        file = store.compacted_file
        generation = store.generation
        space = store.space()
        transaction = store.last_transaction()
        began_s = self._clock.monotonic()
        why = await self._copy(file)
        if why is None and self._has_disk_filled():
            await asyncio.sleep(_UPLOAD_CLEANUP_S)
        self._release_store()
        store.commit()
        if store.generation != generation:
            why = "a snapshot from another member was installed meanwhile"
        elif store.last_transaction() != transaction:
            why = "the catalog changed during the copy; run `sos compact`"
        elif self._has_disk_filled():
            why = "the disk has filled meanwhile"
        if why is None:
            hit("catalog.compact.copied")
            why = self._swap(file)
        if why is not None:
            log.warning("core.catalog.not_compacted", why=why)
            self._failed_at = self._clock.monotonic()
            self._attempt_s = self._failed_at - began_s
            doubled_s = 2 * max(self._back_off_s, self._attempt_s)
            self._back_off_s = min(max(doubled_s, _FIRST_RETRY_S), _RETRY_S)
            self.outcome = Outcome.unchanged(sum(space), why)
            await asyncio.to_thread(file.unlink, missing_ok=True)
            return
        log.info("core.catalog.compacted", bytes=space.live_bytes, freed_bytes=space.free_bytes)
        self.outcome = Outcome(before_bytes=sum(space), after_bytes=sum(store.space()))
        self._back_off_s = 0.0
        self._on_swapped()

    def _has_disk_filled(self) -> bool:
        return self._disk.room_bytes() < self._disk.floor_bytes // 2

    async def _copy(self, file: Path) -> str | None:
        """Write a durable copy. Return None on success, or the reason. Raises: FatalStop."""
        try:
            await asyncio.to_thread(self._store.copy_snapshot, file)
        except (Corruption, LmdbError, OSError, Shortage) as error:
            return _failure_reason(error, file)
        return None

    def _swap(self, file: Path) -> str | None:
        """Install the copy. Return None on success, or the reason why the catalog is unchanged.

        Raises: FatalStop, Corruption, Shortage.
        """
        try:
            point = installed_at(self._store.boundary)
            self._store.install_snapshot(file, b"" if point is None else encode_point(point))
        # An OSError can only come from a read, so the catalog is unchanged. Once the install has
        # modified anything, it raises FatalStop instead.
        except OSError as error:
            return _failure_reason(error, file)
        return None


def _failure_reason(error: Exception, file: Path) -> str:
    """Return the message of ``error``. Raises: FatalStop, if the error is a disk fault."""
    if is_disk_fault(error):
        raise FatalStop(f"{file}: {error}", exit_code=EXIT_DISK) from error
    return str(error)
