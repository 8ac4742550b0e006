"""Scans the whole catalog after a gateway has died of a signal that corruption could explain."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

from sos.base.errors import Corruption, Unavailable
from sos.base.telemetry import log
from sos.catalog.integrity import check_markers
from sos.catalog.integrity.scan import scan_running


class CrashCheck:
    """Runs the scan, and calls ``stop`` if the catalog is corrupt.

    The scan is not a gateway job, because the request that crashed one gateway may crash the next.
    """

    def __init__(self, catalog: Path, stop: Callable[[Corruption], None]) -> None:
        self._catalog = catalog
        self._stop = stop
        self._task: asyncio.Task[None] | None = None

    def start_if_needed(self) -> None:
        """Start a scan if the supervisor left its marker. Called whenever a gateway connects."""
        if (self._task is None or self._task.done()) and check_markers.is_suspect(self._catalog):
            self._task = asyncio.get_running_loop().create_task(self._scan())

    async def _scan(self) -> None:
        log.warning("core.catalog.suspect")
        try:
            await scan_running(self._catalog)
        except Corruption as error:
            self._stop(error)
        except Unavailable as error:
            log.warning("core.catalog.unread", why=str(error))
        else:
            check_markers.clear(self._catalog)
            log.info("core.catalog.sound")
