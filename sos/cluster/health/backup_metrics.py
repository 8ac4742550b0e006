"""The gauges of backups. Every node exports them, because their values are in the catalog."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sos.base.metrics import Metrics
from sos.catalog.schema.backups import BackupState, CompletedBackup
from sos.catalog.store.views import View

_NO_BACKUP: Final = CompletedBackup(finished_ms=0, index=0, size_bytes=0)


def observe_backups(metrics: Metrics, open_view: Callable[[], View]) -> None:
    """Register the gauges."""

    def state() -> BackupState:
        with open_view() as view:
            return view.backups()

    metrics.gauge(
        "sos_backup_last_success_timestamp_seconds",
        "Unix time at which the last successful backup ended, or 0 if there was none",
        lambda: (state().last or _NO_BACKUP).finished_ms / 1000,
    )
    metrics.gauge(
        "sos_backup_last_success_bytes",
        "Size of the data in the last successful backup",
        lambda: (state().last or _NO_BACKUP).size_bytes,
    )
    metrics.gauge(
        "sos_backups_running", "Backups that hold garbage collection", lambda: len(state().holds)
    )
