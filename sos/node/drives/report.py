"""Keeps what the supervisor knows about each path, and publishes it to the drives' nodes."""

import time
from copy import replace
from typing import Final

from sos.base.disk_health import DRIVE_LAG_S_MAX, DRIVE_UNRESPONSIVE_S, spin_up_s
from sos.base.errors import EXIT_DISK, EXIT_REMOVED
from sos.base.reporting.telemetry import log
from sos.cluster.bootstrap.formation_rules import Phase
from sos.node.drives.health import STEADY_TICK_S, DriveHealth
from sos.node.drives.layout import Finding, Layout, UnusableDrive
from sos.status.drive_types import DriveState, DriveStatus

_START_S_MAX: Final = 60.0  # After this long without progress, a node no longer counts as starting.
_BY_EXIT_CODE: Final = {
    EXIT_DISK: (DriveState.IO_ERRORS, "had an I/O error, or was detached"),
    EXIT_REMOVED: (DriveState.WAITING, "waits to join"),
}


class DriveReport:
    """The supervisor reports each event, and calls ``publish`` in every tick."""

    def __init__(self, health: DriveHealth, *, may_sleep: bool) -> None:
        self._health = health
        # A drive that spins up fails its health checks. Clients avoid it, but it has not failed.
        self._unresponsive_s = DRIVE_UNRESPONSIVE_S + spin_up_s(may_sleep=may_sleep)
        self._paths: dict[str, DriveStatus] = {}
        self._started_at: dict[str, float] = {}  # For the paths with a running node.
        self._crashed: set[str] = set()  # A crashed drive stays failed while its node restarts.
        self._has_summary = False
        self._published_at = time.monotonic()
        self._resumed_at = 0.0  # When this process last ran again after a pause.
        self._unresponsive: set[str] = set()

    def running(self, path: str, found: Finding) -> None:
        self._started_at[path] = time.monotonic()
        device = found.volume.device
        if path in self._crashed and found.content and device == self._paths[path].device:
            return
        self._crashed.discard(path)
        if found.phase is Phase.FORMED:
            self._note(path, DriveState.STARTING, "is starting", device)
        else:
            self._note(path, DriveState.WAITING, "waits to join", device)

    def unusable(self, path: str, found: Finding, error: UnusableDrive) -> None:
        self._crashed.discard(path)
        # The device under a bare mount point is the system's disk, which nobody should pull.
        self._note(path, error.state, error.reason, found.volume.device if found.record else "")
        self._paths[path] = replace(self._paths[path], remedy=error.remedy)

    def stopped(self, path: str, exit_code: int) -> None:
        self._started_at.pop(path, None)
        if path in self._crashed and self._paths[path].state == DriveState.IO_ERRORS:
            return  # Later exits follow from the I/O error, which stays the reported cause.
        self._crashed.add(path)
        other = DriveState.FAILED, f"has stopped with exit code {exit_code}"
        self._note(path, *_BY_EXIT_CODE.get(exit_code, other))

    def _note(self, path: str, state: DriveState, reason: str, device: str = "") -> None:
        known = self._paths.get(path, DriveStatus(path=path)).device
        self._paths[path] = DriveStatus(
            path=path, state=state, reason=reason, device=device or known
        )

    def publish(self, layout: Layout) -> None:
        now = time.monotonic()
        if now - self._published_at > DRIVE_LAG_S_MAX + STEADY_TICK_S:
            self._resumed_at = now
        self._published_at = now
        drives = dict(self._paths)
        for index, drive in enumerate(layout.drives):
            drives[drive.path] = replace(
                self._current(drive.path, index), name=layout.name_of(index)
            )
        for path, status in drives.items():
            if (given := layout.given(path)) != path:
                drives[path] = replace(status, path=given, inner_store=path)
        listed = sorted(drives.values(), key=lambda drive: (len(drive.path), drive.path))
        self._health.publish(listed)
        if not self._has_summary and any(self._health.healthy_at):
            self._has_summary = True
            failed = [
                drives[path].describe() for path, status in self._paths.items() if status.has_failed
            ]
            running = sorted(map(layout.given, self._started_at))
            log.info("drives.serving", running=running, failed=failed)

    def _current(self, path: str, index: int) -> DriveStatus:
        if path not in self._paths:
            reason = "is not among the paths that SOS was started with"
            return DriveStatus(path=path, state=DriveState.OMITTED, reason=reason)
        drive = self._paths[path]
        healthy_at = self._health.healthy_at[index]
        if path not in self._started_at:
            # The device that was here may now be a working drive at another path.
            in_use = {self._paths[other].device for other in self._started_at}
            return replace(drive, device="") if drive.device in in_use else drive
        if healthy_at:
            self._crashed.discard(path)
        # After a pause of the whole machine, one drive passes its check before the others. They
        # would look hung, so their lag counts only from the end of the pause.
        since = healthy_at if path in self._unresponsive else max(healthy_at, self._resumed_at)
        if healthy_at and self._health.is_behind(since + self._unresponsive_s):
            self._unresponsive.add(path)
            return replace(drive, state=DriveState.HUNG, reason="does not respond")
        self._unresponsive.discard(path)
        progressed_at = max(self._started_at[path], self._health.progressed_at[index])
        is_overdue = time.monotonic() - progressed_at > _START_S_MAX
        if healthy_at or (is_overdue and drive.state != DriveState.WAITING):
            return replace(drive, state=DriveState.OK, reason="")
        return drive
