"""After a gateway has died of a signal that a damaged catalog would explain, the core has all of the catalog read."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

from sos.base.errors import Corruption, Unavailable
from sos.base.telemetry import log
from sos.catalog.integrity import check_markers
from sos.catalog.integrity.scan import scan_running


class CrashCheck:
    """Not a job of the gateway: the same request may end the next one, too. ``stop``: told of damage."""

    def __init__(self, catalog: Path, stop: Callable[[Corruption], None]) -> None:
        self._catalog = catalog
        self._stop = stop
        self._task: asyncio.Task[None] | None = None

    def start_if_needed(self) -> None:
        """A gateway has begun; the supervisor left its mark before that."""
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
