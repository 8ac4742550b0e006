"""Restores the inline bodies that the startup check found corrupt, once the cluster is up."""

import asyncio
from pathlib import Path
from typing import Final

from sos.base.errors import CorruptRow, Unavailable
from sos.base.reporting.telemetry import log
from sos.catalog.integrity import check_markers
from sos.service.catalog_access.client import CatalogClient

RETRY_S: Final = 1.0  # The pause between attempts.
# After a power loss, the member with the intact body may start later than the majority.
PASSES_MAX: Final = 30


async def restore_inline_bodies(access: CatalogClient, catalog: Path) -> None:
    """Restore corrupt inline bodies if the directory ``catalog`` has the marker file.

    A body that stays corrupt while a majority is reachable is reported as catalog damage.
    """
    if not await _is_marked(catalog):
        return
    log.error("service.rotten.found")
    for _ in range(PASSES_MAX):
        if (corrupt_row := await _restore_once(access)) is None:
            check_markers.clear_corrupt_bodies(catalog)
            log.info("service.rotten.put_back")
            return
        await asyncio.sleep(RETRY_S)
    assert corrupt_row is not None
    access.report_corruption(corrupt_row)


async def _is_marked(catalog: Path) -> bool:
    """Check for the marker, retrying on errors, because a marked node is not in sync."""
    while True:
        try:
            return check_markers.has_corrupt_bodies(catalog)
        except (OSError, MemoryError) as error:
            log.error("service.rotten.failed", why=repr(error))
        await asyncio.sleep(RETRY_S)


async def _restore_once(access: CatalogClient) -> CorruptRow | None:
    """Run ``repair_inline_bodies`` once a majority is reachable, and return its result.

    A report of damage makes this member discard its catalog. Without a majority the catalog could
    not be rebuilt, so this waits instead of failing.
    """
    while True:
        try:
            await access.link.barrier()
            return await access.repair_inline_bodies()
        except Unavailable:
            pass
        except Exception:  # noqa: BLE001 - nothing else would log the error or retry
            log.error("service.rotten.failed", exc_info=True)
        await asyncio.sleep(RETRY_S)
