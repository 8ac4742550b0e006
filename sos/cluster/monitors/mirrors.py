"""The state of the mirrors. Every node derives it from its catalog, so it needs no leader."""

from collections.abc import Callable
from functools import partial
from typing import Final

from sos.base.reporting.log_text import printable
from sos.base.reporting.metrics import Metrics
from sos.base.timing.clock import Clock
from sos.catalog.rules.mirror.reads import mirrors
from sos.catalog.schema.mirroring.mirrors import MirrorRecord
from sos.catalog.schema.snapshots.history_tables import MIRROR_LEASES
from sos.catalog.store.reading.views import View
from sos.cluster.monitors.remote_mirrors import by_cluster, remote_mirrors
from sos.shared.mirrors import ALL_BUCKETS
from sos.status.mirror_types import LAG_S_MAX, MirrorStatus, RemoteMirror

# A refresh runs on Raft's event loop, so a list of more mirrors than this is cached briefly.
_ALWAYS_READ_MAX: Final = 100
_REUSE_S: Final = 2.0
_REMOTE_REUSE_S: Final = 30.0


class MirrorMonitor:
    """Reads the mirrors for the status and the metrics."""

    def __init__(self, open_view: Callable[[], View], clock: Clock) -> None:
        self._open_view = open_view
        self._clock = clock
        self._statuses: list[MirrorStatus] = []
        self._read_s = 0.0
        self._remote: list[RemoteMirror] = []
        self._remote_due_s = 0.0

    def observe(self, metrics: Metrics) -> None:
        """Register the gauges. They show the result of the last ``refresh``."""
        for name, help_text, read in _GAUGES:
            metrics.gauges(name, help_text, ("bucket",), partial(self._samples, read))

    def refresh(self) -> list[MirrorStatus]:
        """Return all mirrors, sorted by bucket."""
        now_s = self._clock.monotonic()
        now_ms = self._clock.wall_ms()
        if len(self._statuses) <= _ALWAYS_READ_MAX or now_s - self._read_s >= _REUSE_S:
            with self._open_view() as view:
                self._statuses = [mirror_status(view, mirror, now_ms) for mirror in mirrors(view)]
            self._read_s = now_s
        return self._statuses

    def mirrored_by(self) -> list[RemoteMirror]:
        """Return one item for each cluster that mirrors buckets of this one."""
        if (now_s := self._clock.monotonic()) >= self._remote_due_s:
            with self._open_view() as view:
                buckets = view.buckets() if view.has_rows(MIRROR_LEASES.prefix) else []
                self._remote = by_cluster(remote_mirrors(view, buckets, self._clock.wall_ms()))
            if len(buckets) > _ALWAYS_READ_MAX:
                self._remote_due_s = now_s + _REMOTE_REUSE_S
        return self._remote

    def _samples(self, read: _Reader) -> list[tuple[tuple[str, ...], float]]:
        values = ((status.bucket, read(status)) for status in self._statuses)
        return [((bucket,), value) for bucket, value in values if value is not None]


def mirror_status(view: View, mirror: MirrorRecord, now_ms: int) -> MirrorStatus:
    """Describe a mirror without its key. The error is sanitized, since the source can shape it."""
    base = None if mirror.bucket == ALL_BUCKETS else mirror.base
    lag_s = None if base is None else max(0, now_ms - base.seen_ms) // 1000
    staging = view.bucket(mirror.staging) if mirror.staging else None
    staged = None if staging is None else view.usage(staging)
    return MirrorStatus(
        bucket=mirror.bucket,
        source=mirror.source.url,
        state=_state(mirror, lag_s),
        reached_ms=None if base is None else base.time_ms,
        lag_s=lag_s,
        error=printable(mirror.detail or mirror.finding) or None,
        staged_objects=0 if staged is None else staged.object_count,
        staged_bytes=0 if staged is None else staged.size_bytes,
    )


def _state(mirror: MirrorRecord, lag_s: int | None) -> str:
    if mirror.is_paused:
        return "paused"
    if mirror.finding:
        return "stopped" if mirror.is_stopped else "retrying"
    if lag_s is None:
        return "following" if mirror.bucket == ALL_BUCKETS else "copying"
    return "behind" if lag_s > LAG_S_MAX else "following"


_Reader = Callable[[MirrorStatus], float | None]
# The name, help text and value of each gauge. A value of None exports no sample.
_GAUGES: Final[tuple[tuple[str, str, _Reader], ...]] = (
    (
        "sos_mirror_lag_seconds",
        "Time since the mirror's state was last known to be current; absent in the first copy",
        lambda m: m.lag_s,
    ),
    (
        "sos_mirror_reached_timestamp_seconds",
        "Unix time of the source that the mirror has reached; absent in the first copy",
        lambda m: None if m.reached_ms is None else m.reached_ms / 1000,
    ),
    (
        "sos_mirror_failing",
        "1 while the mirror retries or has stopped; `sos mirror list` shows the error",
        lambda m: m.state in ("retrying", "stopped"),
    ),
    ("sos_mirror_paused", "1 while the mirror is paused", lambda m: m.state == "paused"),
    ("sos_mirror_staged_bytes", "Bytes in the mirror's unfinished round", lambda m: m.staged_bytes),
)
