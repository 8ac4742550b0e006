"""Writes rows in one transaction at a time, and maintains the record sum and the trail.

Bucket and member counters change with most operations, so they are cached and written once, by
``finish``. The trail is the input to the chain digest. It records the logical writes of an entry,
which do not depend on how entries are grouped into batches.
"""

import struct
from collections.abc import Callable
from typing import Any, Final

from sos.base.errors import Corruption
from sos.base.features import LEVEL
from sos.base.packing import pack
from sos.catalog.rules import view as writes
from sos.catalog.schema import keys, records
from sos.catalog.schema.codec import encode_result
from sos.catalog.schema.commands import FINGERPRINT_BYTES
from sos.catalog.schema.feed.change_tables import EVENTS, FEEDS
from sos.catalog.schema.keys import PIECE
from sos.catalog.schema.later_fields import extended_level
from sos.catalog.schema.mirroring.mirrors import is_staging
from sos.catalog.schema.model import (
    AccessKeyId,
    AccessKeyRecord,
    BucketRecord,
    BucketSetting,
    Member,
    NodeId,
)
from sos.catalog.schema.records import (
    CHECKSUM_BYTES,
    SUM_MODULUS,
    CatalogState,
    checksum,
    record_hash,
    seal,
)
from sos.catalog.schema.results import MemberReplicas
from sos.catalog.schema.security.identity_tables import ACCESS_KEYS
from sos.catalog.schema.tables import Table
from sos.catalog.store.environment import Transaction
from sos.catalog.store.reading.row_reader import RowReader
from sos.catalog.store.reading.seek import check_absent

_PURGED_PER_WRITE: Final = 2  # More than one, so that the backlog of old rows shrinks.
_COUNTS: Final = struct.Struct(">QQQ")
_RECORDS_KEPT: Final = 256  # The most records of one kind that stay cached after a commit.
_SETTINGS_KEPT: Final = 16  # Every write reads the lifecycle rules, which can take a megabyte.

Handlers = dict[type, Callable[[Any], None]]


class RowWriter(RowReader):
    """A ``RowReader`` that also writes, and reads its own writes. It owns and updates ``state``."""

    def __init__(self, transaction: Transaction, state: CatalogState) -> None:
        super().__init__(transaction)
        self.state = state
        self._put = transaction.put
        self._pop = transaction.pop
        self.trail: list[bytes] = []
        self.changed_feeds: set[int] = set()  # Bucket ids, until ``Batch.take_changed_feeds``.
        self.feature_level = self.level()
        # Whether the next entry must run the deferred work. Set this when such work starts.
        self.has_deferred_work = True
        self._sum = state.record_sum
        self._buckets: dict[str, BucketRecord | None] = {}
        self._changed_buckets: dict[str, None] = {}
        self._access_keys: dict[AccessKeyId, AccessKeyRecord | None] = {}
        self._settings: dict[tuple[int, BucketSetting], bytes | None] = {}
        self._replica_counters: dict[NodeId, MemberReplicas | None] = {}
        self._changed_replica_counters: dict[NodeId, None] = {}
        self._members: tuple[Member, ...] | None = None
        self._proved_absent: set[bytes] = set()

    def resume(self, transaction: Transaction, state: CatalogState) -> None:
        """Continue in the transaction that directly follows this writer's commit."""
        super().__init__(transaction)
        self.state = state
        self._put = transaction.put
        self._pop = transaction.pop
        self.changed_feeds.clear()

    # --- what rules see, cached where most operations look ----------------------------------------
    def get[Key, Record](self, table: Table[Key, Record], key: Key) -> Record | None:
        """Return a row of a declared table. An absence is proved only once in a transaction."""
        row_key = table.row_key(key)
        if row_key in self._proved_absent and self._get(row_key) is None:
            return None
        record = self.read_row(row_key, table.decode)
        if record is None:
            self._proved_absent.add(row_key)
        return record

    def bucket(self, name: str) -> BucketRecord | None:
        cached = self._buckets.get(name)
        if cached is None and name not in self._buckets:
            cached = self._buckets[name] = super().bucket(name)
        return cached

    def setting(self, bucket_id: int, setting: BucketSetting) -> bytes | None:
        place = bucket_id, setting
        if place not in self._settings:
            if len(self._settings) >= _SETTINGS_KEPT:
                self._settings.clear()
            self._settings[place] = super().setting(bucket_id, setting)
        return self._settings[place]

    def access_key(self, access_key: AccessKeyId) -> AccessKeyRecord | None:
        cached = self._access_keys.get(access_key)
        if cached is None and access_key not in self._access_keys:
            cached = self._access_keys[access_key] = super().access_key(access_key)
        return cached

    def members(self) -> tuple[Member, ...]:
        if self._members is None:
            self._members = super().members()
        return self._members

    def member_replicas(self, node: NodeId) -> MemberReplicas | None:
        if node not in self._replica_counters:
            self._replica_counters[node] = super().member_replicas(node)
        return self._replica_counters[node]

    def gc_watermark(self) -> int:
        return self.state.gc_watermark

    def total_bytes(self) -> int:
        return self.state.size_bytes

    def handlers(self) -> Handlers:
        """Return the method that performs each kind of write."""
        return {
            writes.PutRow: self._put_row,
            writes.DeleteRow: self._delete_row,
            writes.PutBucket: self._write_bucket,
            writes.RemoveBucket: self._remove_bucket,
            writes.PutObjectRow: self._write_object,
            writes.RemoveObjectRow: self._remove_object,
            writes.PutSetting: self._put_setting,
            writes.AddVersionRow: self._add_version,
            writes.RemoveVersionRow: self._remove_version,
            writes.PutAccessKey: self.write_access_key,
            writes.SetRootKey: self._set_root_key,
            writes.SaveInvocation: self._save_invocation,
        }

    def finish(self) -> None:
        """Write the cached rows and the state row, and shrink the caches."""
        for name in self._changed_buckets:
            bucket = self._buckets[name]
            if bucket is None:
                self.take(keys.bucket_key(name))
            else:
                self.replace(keys.bucket_key(name), records.encode_bucket(bucket))
        for node in self._changed_replica_counters:
            counters = self._replica_counters[node]
            if counters is None:
                self.take(keys.member_key(node))
            else:
                self.replace(keys.member_key(node), records.encode_member(counters))
        state = self.state
        state.record_sum = self._sum % SUM_MODULUS
        self._put(keys.STATE_KEY, seal(keys.STATE_KEY, records.encode_state(state)))
        self._changed_buckets.clear()
        self._changed_replica_counters.clear()
        self._proved_absent.clear()
        self._settings.clear()
        for cache in (self._buckets, self._access_keys, self._replica_counters):
            if len(cache) > _RECORDS_KEPT:
                cache.clear()

    # --- rows -------------------------------------------------------------------------------------
    def add(self, row_key: bytes, body: bytes) -> None:
        """Insert a row that must not exist yet."""
        if self.feature_level < LEVEL and not row_key.startswith(keys.REQUESTS_OF):  # Random ids.
            self.assert_level(body)
        hash_number = checksum(row_key, body)
        stamp = hash_number.to_bytes(CHECKSUM_BYTES, "big")
        is_new = self._put(row_key, stamp + body, overwrite=False)
        assert is_new, f"{keys.describe(row_key)} already exists"
        self._sum += hash_number
        self.trail.append(stamp)

    def replace(self, row_key: bytes, body: bytes) -> None:
        """Insert or replace a row."""
        self.overwrite(row_key, self.read_value(row_key), body)

    def overwrite(self, row_key: bytes, before: bytes | None, body: bytes) -> None:
        """Write a row whose previous value ``before`` the caller has already read."""
        if self.feature_level < LEVEL:
            self.assert_level(body)
        if before is not None:
            self._sum -= record_hash(before)
        hash_number = checksum(row_key, body)
        stamp = hash_number.to_bytes(CHECKSUM_BYTES, "big")
        self._put(row_key, stamp + body)
        self._sum += hash_number
        self.trail.append(stamp)

    def assert_level(self, encoded: bytes) -> None:
        """Assert that a row's body or a result uses nothing above the catalog's feature level.

        A rule that set a later field too early would make this node diverge from the members of an
        older release, and that release could no longer read the catalog after a downgrade.
        """
        level = extended_level(encoded)
        assert level <= self.feature_level, f"a rule's output needs feature level {level}"

    def take(self, row_key: bytes) -> bytes | None:
        """Delete a row and return its value, or None if it was absent."""
        value = self._pop(row_key)
        if value is None:
            check_absent(self.transaction, row_key)
        elif self._get(row_key) is not None:
            raise Corruption(
                f"{keys.describe(row_key)}: the key of another row has become this one"
            )
        else:  # The value is not verified, because corruption in a deleted row is harmless.
            self._sum -= record_hash(value)
            self.trail.append(b"-" + value[:CHECKSUM_BYTES])
        return value

    def first_key(self, table: bytes) -> bytes | None:
        """Return the first key of a table, or None if it is empty."""
        row = next(self.scan_rows(table, table), None)
        if row is None:
            return None
        records.unseal(*row)  # Callers delete what the key names, so verify it.
        return row[0]

    # --- writes of rules --------------------------------------------------------------------------
    def _put_row(self, write: writes.PutRow[Any, Any]) -> None:
        store = self.add if write.is_new else self.replace
        row_key = write.table.row_key(write.key)
        self._proved_absent.discard(row_key)
        store(row_key, write.table.encode(write.record))
        if write.table is EVENTS:
            self.changed_feeds.add(write.key[0])
        elif write.table is FEEDS:
            self.changed_feeds.add(write.key)
        elif write.table is ACCESS_KEYS:
            self._access_keys[write.key] = write.record

    def _delete_row(self, write: writes.DeleteRow[Any]) -> None:
        self.take(write.table.row_key(write.key))
        if write.table is ACCESS_KEYS:
            self._access_keys[write.key] = None

    def _write_bucket(self, write: writes.PutBucket) -> None:
        record = write.record
        if not is_staging(record.name):  # The totals count an object once its round is applied.
            before = self.bucket(record.name)
            state = self.state
            if before is None:
                state.bucket_count += 1
            else:
                state.object_count -= before.object_count
                state.size_bytes -= before.size_bytes
            state.object_count += record.object_count
            state.size_bytes += record.size_bytes
        self._buckets[record.name] = record
        self._changed_buckets[record.name] = None
        counts = _COUNTS.pack(record.bucket_id, record.object_count, record.size_bytes)
        self.trail.append(counts)
        if (details := records.bucket_details(record)) != records.PLAIN_BUCKET:
            self.trail.append(pack(details))
        if (quota := record.quota) is not None:
            self.trail.append(pack((quota.size_bytes, quota.object_count)))
        if record.history is not None:
            self.trail.append(pack(records.history_fields(record.history, record.switch)))

    def _remove_bucket(self, write: writes.RemoveBucket) -> None:
        # A fork that is renamed to its real name still has its objects.
        removed = self.bucket(write.name)
        assert removed is not None, "a bucket that is removed has no row"
        if not is_staging(write.name):
            self.state.object_count -= removed.object_count
            self.state.size_bytes -= removed.size_bytes
            self.state.bucket_count -= 1
        self._buckets[write.name] = None
        self._changed_buckets[write.name] = None

    def _write_object(self, write: writes.PutObjectRow) -> None:
        key = write.key.encode()
        row_key = keys.object_key(write.bucket_id, key)
        body = records.encode_object(write.record)
        if write.replaces:
            self.replace(row_key, body)
            return
        self.add(row_key, body)
        if len(key) > PIECE:
            self.count_pointers(write.bucket_id, key, 1)

    def _remove_object(self, write: writes.RemoveObjectRow) -> None:
        key = write.key.encode()
        removed = self.take(keys.object_key(write.bucket_id, key))
        assert removed is not None, "a key that is removed has no row"
        if len(key) > PIECE:
            self.count_pointers(write.bucket_id, key, -1)

    def _put_setting(self, write: writes.PutSetting) -> None:
        row_key = keys.setting_key(write.bucket_id, write.setting)
        self._settings.pop((write.bucket_id, write.setting), None)
        if write.document is None:
            self.take(row_key)
        else:
            self.replace(row_key, records.encode_setting(write.document))

    def _add_version(self, write: writes.AddVersionRow) -> None:
        row_key = keys.version_key(write.bucket_id, write.key.encode(), write.record.order)
        self.add(row_key, records.encode_object(write.record))

    def _remove_version(self, write: writes.RemoveVersionRow) -> None:
        row_key = keys.version_key(write.bucket_id, write.key.encode(), write.order)
        removed = self.take(row_key)
        assert removed is not None, "a version that is removed has no row"

    def count_pointers(
        self, bucket_id: int, key: bytes, change: int, tree: keys.Tree = keys.OBJECTS
    ) -> None:
        """Update the counts in the pointer rows of a long key that was added or removed."""
        for row_key in keys.pointer_keys(bucket_id, key, tree):
            before = self.read_row(row_key, records.decode_pointer) or 0
            if before + change == 0:
                self.take(row_key)
                continue  # The parent node has lost a row too.
            assert before + change > 0, "a pointer counts a negative number of rows"
            self.replace(row_key, records.encode_pointer(before + change))
            if before:
                return  # The parent node has the same rows as before.

    def set_replica_counters(self, node: NodeId, fields: tuple[int, int, int, int]) -> None:
        since_index, sequence, blobs, size_bytes = fields
        assert blobs >= 0, "a member has a negative number of missing blobs"
        assert size_bytes >= 0, "a member has a negative number of missing bytes"
        self._replica_counters[node] = MemberReplicas(
            node=node,
            since_index=since_index,
            report_sequence=sequence,
            blobs_missing=blobs,
            bytes_missing=size_bytes,
        )
        self._changed_replica_counters[node] = None

    def count_missing(
        self, node: NodeId, blobs: int, size_bytes: int, *, is_total: bool = False
    ) -> None:
        """Add to a member's counters of missing replicas, or with ``is_total`` replace them."""
        before = self.member_replicas(node)
        assert before is not None, "only members have missing replicas"
        if not is_total:
            blobs = before.blobs_missing + blobs
            size_bytes = before.bytes_missing + size_bytes
        self.set_replica_counters(
            node, (before.since_index, before.report_sequence, blobs, size_bytes)
        )

    def delete_replica_counters(self, node: NodeId) -> None:
        """Delete the replica counters of a removed member."""
        self._replica_counters[node] = None
        self._changed_replica_counters[node] = None

    def set_members(self, members: tuple[Member, ...]) -> None:
        """Update the cached member list."""
        self._members = members

    def write_access_key(self, write: writes.PutAccessKey) -> None:
        record = write.record
        row_key = keys.access_key_key(record.access_key)
        self.replace(row_key, records.encode_access_key(record))
        self._access_keys[record.access_key] = record

    def _set_root_key(self, write: writes.SetRootKey) -> None:
        self.replace(keys.ROOT_KEY, records.encode_root(write.access_key))

    def _save_invocation(self, write: writes.SaveInvocation) -> None:
        expired = self.invocation(write.fingerprint)
        if expired is not None:
            self._forget_invocation(
                keys.invocation_expiry_key(expired.expires_ms, write.fingerprint)
            )
        end = keys.invocation_expiry_key(write.now_ms, b"")
        for _ in range(_PURGED_PER_WRITE):
            oldest = self.first_key(keys.INVOCATION_EXPIRY)
            if oldest is None or oldest >= end:
                break
            self._forget_invocation(oldest)
        row = records.encode_number_and_bytes(write.expires_ms, encode_result(write.result))
        self.add(keys.invocation_key(write.fingerprint), row)
        self.add(keys.invocation_expiry_key(write.expires_ms, write.fingerprint), b"")

    def _forget_invocation(self, expiry_key: bytes) -> None:
        self.take(expiry_key)
        self.take(keys.invocation_key(expiry_key[-FINGERPRINT_BYTES:]))
