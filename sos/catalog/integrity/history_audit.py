"""Audits before-images, snapshots and mirrors against their indexes and the buckets' counters."""

from collections import Counter
from collections.abc import Iterator
from itertools import takewhile
from typing import Final

from sos.catalog.schema import keys, records
from sos.catalog.schema.keys import is_pointer
from sos.catalog.schema.mirroring.mirror_tables import LEFTOVERS, MIRRORS
from sos.catalog.schema.mirroring.mirrors import destination_of, is_staging
from sos.catalog.schema.model import BucketRecord, History, ObjectRecord
from sos.catalog.schema.snapshots import history_tables
from sos.catalog.schema.snapshots.bucket_tasks import HIDDEN_PREFIX
from sos.catalog.schema.snapshots.history_tables import (
    HISTORIES,
    IMAGE_KEYS,
    IMAGE_LOG,
    LOG_BLOCKS,
    SNAPSHOT_ORDER,
    SNAPSHOTS,
    packed,
)
from sos.catalog.schema.tables import RUNNING_TASKS
from sos.catalog.store.reading.row_reader import RowReader
from sos.shared.mirrors import ALL_BUCKETS

_MIRROR_TABLES: Final = (MIRRORS.prefix, LEFTOVERS.prefix)
HISTORY_INDEXES: Final = (
    *_MIRROR_TABLES,
    IMAGE_LOG.prefix,
    LOG_BLOCKS.prefix,
    *IMAGE_KEYS,
    SNAPSHOTS.prefix,
    SNAPSHOT_ORDER.prefix,
)


class HistoryAudit:
    """Collects the totals of one scan. The ``take_`` methods return a row's problem, or ""."""

    def __init__(self, rows: RowReader) -> None:
        self._rows = rows
        self._kept: dict[int, History] = {}
        self._found: Counter[tuple[int, str]] = Counter()  # By bucket id and field of ``History``.
        # For each index, its rows minus the rows that before-images and snapshots account for.
        self._surplus: Counter[bytes] = Counter()

    def take_bucket(self, bucket: BucketRecord) -> str:
        is_busy = bucket.switch is not None or bucket.name.startswith(HIDDEN_PREFIX)
        task = self._rows.get(RUNNING_TASKS, bucket.name.removeprefix(HIDDEN_PREFIX))
        if is_busy != (task is not None):
            return "disagrees with the list of running rollbacks and forks"
        if not self._agrees_with_mirrors(bucket):
            return "disagrees with the list of mirrors"
        has_row = self._rows.get(HISTORIES, bucket.bucket_id) is not None
        if bucket.history is not None:
            self._kept[bucket.bucket_id] = bucket.history
        return "" if has_row == (bucket.history is not None) else "disagrees with its history's row"

    def _agrees_with_mirrors(self, bucket: BucketRecord) -> bool:
        mirror = self._rows.get(MIRRORS, destination_of(bucket.name))
        if not is_staging(bucket.name):
            return bucket.is_mirror == (mirror is not None)
        is_open = mirror is not None and mirror.staging == bucket.name
        return is_open == (self._rows.get(LEFTOVERS, bucket.bucket_id) is None)

    def _take_mirror(self, row_key: bytes, value: bytes) -> str:
        if row_key.startswith(LEFTOVERS.prefix):
            names = {LEFTOVERS.decode(row_key, value).staging}
        else:
            mirror = MIRRORS.decode(row_key, value)
            names = {mirror.bucket, mirror.staging}
        has_all = all(map(self._rows.bucket, names - {"", ALL_BUCKETS}))
        return "" if has_all else "names a bucket that does not exist"

    def take_image(self, row_key: bytes, record: ObjectRecord) -> str:
        bucket_id, _, until = image = history_tables.image_id(row_key)
        span = self._rows.get(IMAGE_LOG, image)
        newest = 0 if span is None else self._rows.key_history(bucket_id, span.key).newest
        if newest < until:
            return "is a before-image that an index lacks"
        self._found[bucket_id, "image_count"] += 1
        self._found[bucket_id, "retained_bytes"] += record.size_bytes
        self._surplus[IMAGE_LOG.prefix] -= 1
        self._surplus[IMAGE_KEYS.root] -= newest == until
        if bucket_id not in self._kept and self._rows.get(HISTORIES, bucket_id) is None:
            return "is a before-image that belongs to no history"
        return ""

    def take_index_row(self, row_key: bytes, value: bytes) -> str:
        if row_key.startswith(SNAPSHOTS.prefix):
            return self._take_snapshot(row_key, value)
        if row_key.startswith(_MIRROR_TABLES):
            return self._take_mirror(row_key, value)
        if row_key.startswith(LOG_BLOCKS.prefix):
            return self._take_block(row_key, value)
        if is_pointer(row_key, IMAGE_KEYS):
            records.decode_pointer(row_key, value)
        else:  # The audit of the row's before-image or snapshot decodes it.
            is_key = row_key.startswith(IMAGE_KEYS)
            self._surplus[IMAGE_KEYS.root if is_key else row_key[: keys.PREFIX_BYTES]] += 1
        return ""

    def _take_block(self, row_key: bytes, value: bytes) -> str:
        block = LOG_BLOCKS.decode(row_key, value)
        log = IMAGE_LOG.prefix + row_key[keys.PREFIX_BYTES : -len(packed(block.start))]
        end = log + packed(block.end + 1)
        rows = self._rows.scan_rows(log, log + packed(block.start))
        row_count = sum(1 for _ in takewhile(lambda row: row[0] < end, rows))
        return "" if row_count == block.row_count else "disagrees with the rows that it summarizes"

    def _take_snapshot(self, row_key: bytes, value: bytes) -> str:
        snapshot = SNAPSHOTS.decode(row_key, value)
        bucket = self._rows.bucket(snapshot.bucket)
        if bucket is None or bucket.history is None or bucket.history.newest < snapshot.number:
            return "is a snapshot that no bucket preserves"
        self._found[bucket.bucket_id, "snapshot_count"] += 1
        self._surplus[SNAPSHOT_ORDER.prefix] -= 1
        listed = self._rows.get(SNAPSHOT_ORDER, (bucket.bucket_id, snapshot.number, snapshot.name))
        return "" if listed == snapshot else "is a snapshot that its bucket does not list"

    def compare(self) -> Iterator[str]:
        """Yield the differences between the rows and the counters."""
        for table, count in self._surplus.items():
            if count:
                yield f"{keys.table_name(table)}: {count} rows refer to nothing"
        for bucket_id, history in self._kept.items():
            for name in ("snapshot_count", "image_count", "retained_bytes"):
                if (found := self._found[bucket_id, name]) != (kept := getattr(history, name)):
                    yield f"{name} of bucket {bucket_id}: the rows give {found}, but it has {kept}"
