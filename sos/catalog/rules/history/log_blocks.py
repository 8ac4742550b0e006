"""Finds the keys that may differ between two states, without visiting temporary keys. Pure.

From ``LEVEL_SAFE_DEFAULTS`` on, a bucket's ``history_log`` is divided into *blocks* of consecutive
changes. Each block has a summary, from which a reader can tell that none of its rows matters. Rows
that were written at a lower level belong to no block, and are all visited.

A summary is exact while history keeps a state that precedes its block, because every change since
then was recorded, and no first before-image of the block's keys was trimmed. A reader uses only the
summaries of blocks after its state.
"""

from collections.abc import Callable, Iterator
from typing import Final

from msgspec.structs import replace

from sos.catalog.rules.view import CatalogView, DeleteRow, PutRow, Write
from sos.catalog.schema.fields import NUMBER_MAX
from sos.catalog.schema.keys import NODE_BYTES
from sos.catalog.schema.snapshots.history import ImageSpan, LogBlock
from sos.catalog.schema.snapshots.history_tables import IMAGE_LOG, LOG_BLOCKS, packed

# A block with this many rows takes no further command. The value is a part of the feature level.
BLOCK_ROWS: Final = 256
CURSOR_BYTES: Final = 8 + NODE_BYTES

Scan = Callable[[bytes, bytes], Iterator[tuple[bytes, bytes]]]  # As ``Rows.scan_rows``.


def cursor_after(number: int) -> bytes:
    """Return the cursor that follows all changes of the command ``number``."""
    return packed(number).ljust(CURSOR_BYTES, b"\xff")


def cursor_number(cursor: bytes) -> int:
    """Return the number of the command at which a cursor stands, or 0 for an empty cursor."""
    return int.from_bytes(cursor[:8])


def spans_after(
    scan: Scan, bucket_id: int, number: int, cursor: bytes = b""
) -> Iterator[tuple[bytes, ImageSpan]]:
    """Yield the cursor and span of each before-image written after ``number`` and ``cursor``."""
    prefix = IMAGE_LOG.prefix + packed(bucket_id)
    start = max(packed(number + 1), cursor[:CURSOR_BYTES] + b"\0")
    for row_key, stored in scan(prefix, prefix + start):
        yield row_key[len(prefix) :], IMAGE_LOG.decode(row_key, stored)


def changed_keys(
    scan: Scan,
    bucket_id: int,
    first: int,
    last: int,
    cursor: bytes = b"",
    absent_from: int = NUMBER_MAX,
) -> Iterator[tuple[bytes, str | None]]:
    """Yield once each key whose object may differ between two kept states, with its cursor.

    Each key that has changed since ``first`` has exactly one span that includes ``first``. Every
    other row, and every skipped block, yields None, so that callers can bound their work. A key
    is skipped only if it has had no object since ``last``, and none since ``absent_from``.
    """
    absent_from = min(last, absent_from)
    prefix = LOG_BLOCKS.prefix + packed(bucket_id)
    start = prefix + packed(max(first + 1, cursor_number(cursor)))
    blocks = (LOG_BLOCKS.decode(*row) for row in scan(prefix, start))
    block = next(blocks, None)
    spans = spans_after(scan, bucket_id, first, cursor)
    while (row := next(spans, None)) and row[1].until <= last:
        cursor, span = row
        while block is not None and block.end < span.until:
            block = next(blocks, None)
        if block is None or block.start > span.until or not _is_idle(block, first, absent_from):
            yield cursor, span.key if span.since <= first else None
            continue
        while block is not None and block.start <= last and _is_idle(block, first, absent_from):
            cursor = cursor_after(block.end)
            yield cursor, None
            block = next(blocks, None)
        spans = spans_after(scan, bucket_id, first, cursor)


def _is_idle(block: LogBlock, first: int, last: int) -> bool:
    """Return whether each span of a block omits ``first``, or is of a key that both states lack."""
    return first < block.oldest and not block.existing and block.last_deletion <= last


class BlockChanges:
    """Collects one command's changes to the summaries of a bucket's blocks."""

    def __init__(self, view: CatalogView, bucket_id: int) -> None:
        self._view = view
        self._bucket_id = bucket_id
        self._prefix = LOG_BLOCKS.prefix + packed(bucket_id)
        self._blocks: dict[int, LogBlock] = {}  # The changed summaries, by their start.
        self._recent = 0  # The start of the block that was changed last.

    def count_existing(self, created: int, change: int, number: int) -> None:
        """Count a key from the block of ``created`` that the command ``number`` adds or deletes."""
        if block := self._block_of(created):
            last_deletion = number if change < 0 else block.last_deletion
            existing = max(block.existing + change, 0)  # The summary may no longer be exact.
            self._store(replace(block, existing=existing, last_deletion=last_deletion))

    def append(self, rows: LogBlock, newest_snapshot: int) -> None:
        """Add the summary of this command's rows. A snapshot ends a block."""
        block = self._block_before(rows.start)
        if block is not None and block.row_count < BLOCK_ROWS and block.start > newest_snapshot:
            rows = replace(
                block,
                end=rows.end,
                row_count=block.row_count + rows.row_count,
                oldest=min(block.oldest, rows.oldest),
                existing=block.existing + rows.existing,
            )
        self._store(rows)

    def remove(self, number: int) -> None:
        """Remove one row of the command ``number``."""
        if block := self._block_of(number):
            self._store(replace(block, row_count=block.row_count - 1))

    def writes(self) -> Iterator[Write]:
        """Yield the writes of the changed summaries. A summary is deleted with its last row."""
        for block in self._blocks.values():
            key = (self._bucket_id, block.start)
            yield PutRow(LOG_BLOCKS, key, block) if block.row_count else DeleteRow(LOG_BLOCKS, key)

    def _store(self, block: LogBlock) -> None:
        self._blocks[block.start] = block
        self._recent = block.start

    def _block_of(self, number: int) -> LogBlock | None:
        block = self._blocks.get(self._recent)
        if block is None or not block.start <= number <= block.end:
            block = self._block_before(number + 1)
        return block if block is not None and number <= block.end else None

    def _block_before(self, number: int) -> LogBlock | None:
        row = self._view.row_before(self._prefix, self._prefix + packed(number))
        if row is None:
            return None
        return self._blocks.get(int.from_bytes(row[0][-8:])) or LOG_BLOCKS.decode(*row)
