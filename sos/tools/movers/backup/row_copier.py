"""Writes the rows of an export as a new run, and queues the bodies that the destination lacks."""

from bisect import bisect_right
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing
from operator import itemgetter
from typing import Final

from msgspec import Struct

from sos.blob.rate_limit import Throttle
from sos.catalog.schema.tables import MASTER_KEYS
from sos.tools.movers.backup.body_index import BodyIndex
from sos.tools.movers.backup.manifest import Run
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.backup.runs import Change, Row, RunWriter, merge_runs
from sos.tools.movers.backup.uploads import Uploads
from sos.tools.transfer.export_client import Export
from sos.tools.transfer.meter import Meter

_KEY: Final = itemgetter(0)
_MASTER_KEYS_ROW: Final = MASTER_KEYS.row_key(None)


class CopiedRows(Struct):
    """The runs of a new backup, and the totals of its rows."""

    runs: tuple[Run, ...]
    row_count: int = 0
    body_count: int = 0
    body_bytes: int = 0
    master_key_ids: tuple[str, ...] = ()


async def copy_rows(
    export: Export,
    repository: Repository,
    index: BodyIndex,
    base: Sequence[Run],
    *,
    meter: Meter,
    throttle: Throttle,
) -> CopiedRows:
    """Write the difference between ``base`` and the export.

    This reads all of ``base``, so the new backup depends on no damaged run. Raises: DamagedFile.
    """
    copied = CopiedRows(tuple(base))
    meter.begin("copying the catalog", total_count=export.info.row_count, unit="rows")

    async def exported() -> AsyncGenerator[list[Row]]:
        async with aclosing(export.rows()) as batches:
            async for batch in batches:
                bodies = [row.body for row in batch if row.body is not None]
                index.queue_missing(bodies)
                copied.row_count += len(batch)
                copied.body_count += len(bodies)
                copied.body_bytes += sum(body.size_bytes for body in bodies)
                for row in batch:
                    if row.key == _MASTER_KEYS_ROW:
                        copied.master_key_ids = MASTER_KEYS.decode(row.key, row.value).key_ids
                size_bytes = sum(len(row.key) + len(row.value) for row in batch)
                await throttle(size_bytes)
                meter.advance(size_bytes, len(batch))
                if batch:
                    yield [(row.key, row.value) for row in batch]

    async with (
        Uploads() as uploads,
        aclosing(merge_runs(repository, base)) as old,
        aclosing(exported()) as new,
    ):
        writer = RunWriter(repository, uploads)
        async for changes in difference(old, new):
            await writer.add(changes)
        if run := await writer.finish():
            copied.runs += (run,)
    return copied


async def difference(
    old: AsyncIterator[list[Row]], new: AsyncIterator[list[Row]]
) -> AsyncIterator[list[Change]]:
    """Yield the changes from ``old`` to ``new``. All three are sorted, and no input is empty."""
    old_rows: list[Row] = []
    new_rows: list[Row] = []
    while True:
        new_rows = new_rows or await anext(new, [])
        old_rows = old_rows or await anext(old, [])
        if not old_rows and not new_rows:
            return
        last_key = min(rows[-1][0] for rows in (old_rows, new_rows) if rows)
        before = dict(_take_through(old_rows, last_key))
        after = _take_through(new_rows, last_key)
        changes: list[Change] = [row for row in after if before.pop(row[0], None) != row[1]]
        changes += [(key, None) for key in before]
        yield sorted(changes, key=_KEY)


def _take_through(rows: list[Row], last_key: bytes) -> list[Row]:
    count = bisect_right(rows, last_key, key=_KEY)
    taken = rows[:count]
    del rows[:count]
    return taken
