"""Counts how long each member has run this release, so that the feature level can rise by itself.

Each node counts its own monotonic running time, and reports it to its peers. The count is in a
file, because an entry in the log would need the new level. It starts again when the node sees an
older release, when an older release has started on its directory (see ``Identity.first_boot``), or
when a member is rebuilt.
"""

import asyncio
import os
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from typing import Final

import msgspec

from sos.base.errors import DiskFull
from sos.base.features import LEVEL, LEVEL_SERVED_MIN
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.catalog.schema.commands import RaiseLevel
from sos.catalog.schema.model import NodeId
from sos.catalog.store.reading.views import View
from sos.cluster.bootstrap.identity import Identity
from sos.cluster.peers.state import PeerState
from sos.cluster.requests.feature_gate import FeatureGate
from sos.cluster.time.trusted_clock import ClusterTime
from sos.host.storage.atomic_file import decode_document, encode_document, read_file, write_file
from sos.host.storage.disk_interface import Disk
from sos.raft.node import RaftNode

RELEASE_TIME_NAME: Final = "release_time"  # No bucket can have this name.
_SAVE_S: Final = 3600.0  # A crash loses at most this much, unless the disk sleeps.
_CLOSE_S_MAX: Final = 2.0  # A disk that hangs must not block a stop.


class _Record(msgspec.Struct, frozen=True, kw_only=True):
    version: int = 1
    incarnation: str
    first_boot: int
    running_s: int = 0


class ReleaseTimeFile:
    """Stores the count. Its loss only delays the rise of the level."""

    def __init__(self, disk: Disk, directory: str, identity: Identity) -> None:
        self._disk = disk
        self._directory = directory
        self._empty = _Record(incarnation=identity.incarnation, first_boot=identity.first_boot)

    def read(self) -> int:
        """Return the stored seconds, or 0 if another release has run since they were stored."""
        try:
            data = read_file(self._disk, os.path.join(self._directory, RELEASE_TIME_NAME))
            record: _Record | None = msgspec.convert(decode_document(data or b""), _Record | None)
        except (OSError, ValueError) as error:
            log.info("core.release_time.ignored", why=str(error))
            return 0
        if record is None or msgspec.structs.replace(record, running_s=0) != self._empty:
            return 0
        return record.running_s

    def write(self, running_s: int) -> None:
        """Replace the file. This blocks."""
        record = msgspec.structs.replace(self._empty, running_s=running_s)
        try:
            data = encode_document(msgspec.to_builtins(record))
            write_file(self._disk, self._directory, RELEASE_TIME_NAME, data)
        except (OSError, DiskFull) as error:
            log.info("core.release_time.unwritten", why=str(error))


class UpgradeTimer:
    """Decides when the level rises by itself, and logs every rise."""

    def __init__(
        self,
        *,
        raft: RaftNode,
        peers: PeerState,
        gate: FeatureGate,
        connected: Callable[[], Collection[str]],
        file: ReleaseTimeFile,
        clock: Clock,
        window_s: float,
        may_disk_sleep: bool,
    ) -> None:
        self._raft = raft
        self._peers = peers
        self._gate = gate
        self._connected = connected
        self._file = file
        self._clock = clock
        self._window_s = window_s
        self._may_disk_sleep = may_disk_sleep
        self._level = gate.applied_level()
        self._saved_s = file.read() if self._is_counting else 0
        self._began_at_s = clock.monotonic() - self._saved_s
        self._members = raft.members
        self._log_end = raft.log_end
        self._saving: asyncio.Future[None] | None = None

    @property
    def _is_counting(self) -> bool:
        return LEVEL_SERVED_MIN <= self._level < LEVEL

    @property
    def running_s(self) -> int:
        """How long this node has run this release since its count last started again.

        It is 0 once the catalog has this release's level.
        """
        return int(self._clock.monotonic() - self._began_at_s) if self._is_counting else 0

    @property
    def _has_lost_member(self) -> bool:
        """Whether a member was dropped since the last update, without being decommissioned.

        Such a member is rebuilt and starts at zero, but it is not listed until it has caught up.
        """
        listed = self._raft.members.nodes
        return any(not row.leaving and row.node not in listed for row in self._members.members)

    def update(self) -> None:
        """Start again if necessary, and save the count. Call before each report."""
        if self._level == LEVEL:
            return
        previous = self._level
        self._level = self._gate.applied_level()
        if LEVEL_SERVED_MIN <= previous < self._level:
            log.warning("cluster.level.raised", previous=previous, to=self._level)
        nodes = {*self._raft.members.nodes, *self._connected()}
        sees_older = self._peers.lowest_reported_level(nodes) < LEVEL
        if previous < LEVEL_SERVED_MIN or sees_older or self._has_lost_member:
            self._began_at_s = self._clock.monotonic()
        self._members = self._raft.members
        # The log is on the same disk, so that disk is awake just after the log has grown.
        is_disk_awake = not self._may_disk_sleep or self._raft.log_end != self._log_end
        self._log_end = self._raft.log_end
        is_outdated = not 0 <= self.running_s - self._saved_s < _SAVE_S
        if self._is_counting and is_outdated and is_disk_awake:
            self._start_saving()

    def remaining_s(self) -> int | None:
        """Return the running time until the level rises by itself.

        Return None if the level cannot be raised, or if a member is not connected.
        """
        if not self._is_counting or self._gate.raisable_level() is None:
            return None
        reports = [self._peers.report(NodeId(node)) for node in self._raft.members.nodes]
        times_s = [report.release_time_s for report in reports if report and report.level >= LEVEL]
        if len(times_s) < len(reports):
            return None
        own_s = 0 if self._has_lost_member else self.running_s
        return max(round(self._window_s) - min([own_s, *times_s]), 0)

    def due_raise(self, view: View, time: ClusterTime | None) -> Iterator[RaiseLevel]:
        """Yield the leader's command once the time is up."""
        if self.remaining_s() == 0:
            log.info("cluster.level.due", why="every member has run this release for seven days")
            yield RaiseLevel(level=LEVEL)

    async def close(self) -> None:
        """Save the count for the next start."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_CLOSE_S_MAX):
                if self._saving is not None:
                    await self._saving
                if self._is_counting and self.running_s != self._saved_s:
                    await asyncio.to_thread(self._file.write, self.running_s)

    def _start_saving(self) -> None:
        if self._saving is None or self._saving.done():
            self._saved_s = self.running_s
            self._saving = asyncio.create_task(asyncio.to_thread(self._file.write, self._saved_s))
            # A failed sync reaches the event loop's handler, which stops the process.
            self._saving.add_done_callback(lambda task: task.cancelled() or task.result())
