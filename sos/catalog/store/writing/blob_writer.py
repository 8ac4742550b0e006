"""Writes the rows of blobs, inline bodies and missing replicas."""

import struct
from copy import replace
from functools import cache
from typing import Final

from sos.base.features import LEVEL_HOLDER_INDEX, LEVEL_LARGE_STORES, LEVEL_PAGED_INLINE
from sos.base.limits import DEDUPE_ENTRIES
from sos.catalog.rules import view as writes
from sos.catalog.schema import keys, records
from sos.catalog.schema.model import (
    BlobId,
    NodeId,
)
from sos.catalog.schema.replicas.drop_tables import DROP_PROGRESS, dropped_prefix
from sos.catalog.store.reading.seek import check_absent
from sos.catalog.store.writing.encodable_index import EncodableIndex
from sos.catalog.store.writing.holder_index import HolderIndex, Indexed
from sos.catalog.store.writing.writer import Handlers, RowWriter

_PURGED_PER_WRITE: Final = 2  # More than one, so that the backlog of old rows shrinks.
_PURGED_WITH_WATERMARK: Final = 1000
_DISCARDED_PER_ENTRY: Final = 256  # This takes about a millisecond.
_WATERMARK: Final = struct.Struct(">Q")


class BlobRowWriter:
    """Performs the writes that concern blobs and their replicas."""

    def __init__(self, rows: RowWriter, *, kept_entries: int = DEDUPE_ENTRIES) -> None:
        """Forgotten blobs stay listed for ``kept_entries`` log entries.

        A node that was away for longer finds their files with the GC sweep.
        """
        self._rows = rows
        self._kept_entries = kept_entries
        self._index = HolderIndex(rows)
        self._encodable = EncodableIndex(rows)
        # The nodes whose missing-replica rows no longer count, and are deleted over later entries.
        self._discarded_lists = list(rows.discarded_lists())

    def handlers(self) -> Handlers:
        """Return the method that performs each kind of write."""
        return {
            writes.AddInline: self._add_inline,
            writes.SetInlineCount: self._set_inline_count,
            writes.RemoveInline: self._remove_inline,
            writes.AddBlob: self._add_blob,
            writes.ReplaceBlob: self._replace_blob,
            writes.AddHolder: self._add_holder,
            writes.ForgetBlob: self._forget_blob,
            writes.AddTombstone: lambda write: self._add_tombstone(write.blob),
            writes.AddMissingReplica: self._add_missing,
            writes.RemoveMissingReplica: self._remove_missing,
            writes.SetReplicaMode: self._set_replica_mode,
            writes.LowerEncodableSize: lambda write: self._encodable.lower_size(write.min_bytes),
            writes.SetReportSequence: self._set_report_sequence,
            writes.SetGcWatermark: self._set_gc_watermark,
        }

    def perform(self, write: writes.Write) -> None:
        """Perform one write that concerns a blob."""
        self.handlers()[type(write)](write)

    def _add_inline(self, write: writes.AddInline) -> None:
        data = write.data
        cut = (
            records.inline_cut(len(data))
            if self._rows.feature_level >= LEVEL_PAGED_INLINE
            else len(data)
        )
        self._rows.add(
            keys.inline_key(write.blob, data[cut:]), records.encode_inline(1, data[:cut])
        )

    def _set_inline_count(self, write: writes.SetInlineCount) -> None:
        row = self._rows.inline_row(write.blob)
        assert row is not None, "a referenced inline body is missing"
        row_key, _ = row
        _, data = records.decode_inline(*row)
        cut = len(data) + keys.INLINE_KEY_BYTES - len(row_key)
        self._rows.replace(row_key, records.encode_inline(write.reference_count, data[:cut]))

    def _remove_inline(self, write: writes.RemoveInline) -> None:
        row = self._rows.inline_row(write.blob)
        if row is None:
            check_absent(self._rows.transaction, keys.inline_key(write.blob))
        else:
            self._rows.take(row[0])

    def _add_blob(self, write: writes.AddBlob) -> None:
        record = write.record
        row_key = keys.blob_key(record.blob)
        # Use a lookup that verifies the neighbouring rows. A new row next to a corrupt key would
        # hide that key from later checks. Searches could then miss existing blobs, and garbage
        # collection would unlink their files as orphans.
        before = self._rows.read_value(row_key)
        assert before is None, "the new blob already has a row"
        self._rows.add(row_key, records.encode_blob(record))
        if record.parent is None:  # A fragment is counted and indexed only through its parent.
            self._rows.state.blob_count += 1
            self._rows.state.blob_bytes += record.size_bytes
            self._index.update(added=(record,))
            self._encodable.update(record)

    def _replace_blob(self, write: writes.ReplaceBlob) -> None:
        record = write.record
        before = None if self._index.state is None else self._rows.blob_file(record.blob)
        self._rows.replace(keys.blob_key(record.blob), records.encode_blob(record))
        if before is None or record.parent is not None:
            return
        if (before.nodes, before.scheme) != (record.nodes, record.scheme):
            self._index.update(removed=(before,), added=(record,))
        self._encodable.update(record)

    def _add_holder(self, write: writes.AddHolder) -> None:
        """Add a holder to many blobs.

        Client writes on all members wait while a report is applied, so this method updates the
        counters only once and builds no records.

        If the holder index exists, the method also deletes removed members from the rows that it
        changes. Otherwise each removal would multiply the number of holder sets.
        """
        rows = self._rows
        node = write.node
        removals = () if self._index.state is None else rows.removals()
        removed = {removal.node for removal in removals}
        with_node = cache(lambda holders: tuple(sorted({*holders, node})))
        with_node_pruned = cache(lambda holders: tuple(sorted({*holders, node} - removed)))
        # Below this level, a second write prunes the removed members. The chain digest covers each
        # write, so merging the two would change the digests of existing logs.
        prunes_separately = rows.feature_level < LEVEL_HOLDER_INDEX
        change = with_node if prunes_separately else with_node_pruned
        has_rows = prunes_separately or self._has_missing_rows
        missing_prefix = keys.missing_replica_prefix(node)
        found_sizes: list[int] = []
        before: list[Indexed] = []
        for blob in write.blobs:
            row_key = keys.blob_key(blob)
            if (stored := rows.read_value(row_key)) is None:
                continue
            body, size_bytes, holders = records.with_holders(row_key, stored, change)
            if node in holders:
                continue
            rows.overwrite(row_key, stored, body)
            before.append(Indexed(blob, size_bytes, holders))
            if has_rows and (value := rows.take(missing_prefix + blob)) is not None:
                records.unseal(missing_prefix + blob, value)
                found_sizes.append(size_bytes)
        if found_sizes and node not in self._discarded_lists:
            rows.count_missing(node, -len(found_sizes), -sum(found_sizes))
        if prunes_separately and removed:
            for blob, _, holders, _ in before:
                lists_removed_node = with_node_pruned(holders) != with_node(holders)
                if lists_removed_node and (record := rows.blob_file(blob)):
                    record = replace(record, holders=with_node_pruned(holders))
                    rows.replace(keys.blob_key(blob), records.encode_blob(record))
        after = (
            Indexed(indexed.blob, indexed.size_bytes, with_node_pruned(indexed.nodes))
            for indexed in before
        )
        self._index.update(removed=before, added=after)

    def _forget_blob(self, write: writes.ForgetBlob) -> None:
        """Delete a blob's row, and record the blob as forgotten so that nodes unlink its files."""
        record = write.record
        state = self._rows.state
        blob = record.blob
        self._rows.take(keys.blob_key(blob))
        if record.parent is None:
            self._index.update(removed=(record,))
            self._encodable.update(record, is_forgotten=True)
            state.blob_count -= 1
            state.blob_bytes -= record.size_bytes
        state.forgotten_count += 1
        parent_index = None
        if record.parent is not None and self._rows.feature_level >= LEVEL_LARGE_STORES:
            parent_index = keys.first_index_of(record.parent)
        forgotten = records.encode_forgotten(record.size_bytes, parent_index)
        self._rows.add(keys.forgotten_key(state.index, blob), forgotten)
        # The tombstone keeps a delayed command from registering the id again after its files are
        # unlinked. An id below the GC watermark is rejected even without one.
        if keys.first_index_of(blob) >= state.gc_watermark:
            self._add_tombstone(blob)
        self._purge_forgotten()
        self._purge_tombstones(_PURGED_PER_WRITE)

    def _add_tombstone(self, blob: BlobId) -> None:
        self._rows.add(keys.tombstone_key(blob), records.encode_tombstone(self._rows.state.index))

    def _purge_forgotten(self) -> None:
        end = keys.forgotten_key(max(0, self._rows.state.index - self._kept_entries), BlobId(b""))
        for _ in range(_PURGED_PER_WRITE):
            row_key = self._rows.first_key(keys.FORGOTTEN)
            if row_key is None or row_key >= end:
                return
            # A backup's hold postpones the unlinking of blobs that were forgotten after it began.
            # Nodes need these rows to find those files when the hold ends.
            held = self._rows.hold_index()
            if held is not None and row_key >= keys.forgotten_key(held, BlobId(b"")):
                return
            self._rows.take(row_key)
            self._rows.state.forgotten_count -= 1

    def _purge_tombstones(self, limit: int) -> None:
        """Delete tombstones below the GC watermark, which already rejects their ids."""
        watermark = self._rows.state.gc_watermark
        for _ in range(limit):
            row_key = self._rows.first_key(keys.TOMBSTONE)
            if row_key is None or keys.first_index_of(BlobId(row_key[-16:])) >= watermark:
                return
            self._rows.take(row_key)

    def _set_gc_watermark(self, write: writes.SetGcWatermark) -> None:
        self._rows.state.gc_watermark = write.watermark_index
        self._rows.trail.append(_WATERMARK.pack(write.watermark_index))
        self._purge_tombstones(_PURGED_WITH_WATERMARK)

    def _set_replica_mode(self, write: writes.SetReplicaMode) -> None:
        """Discard the members' lists of missing replicas, or start new ones.

        A new list is incomplete until a full inventory comparison of its member.
        """
        if write.is_partial == self._index.is_partial:
            return
        self._index.set_mode(is_partial=write.is_partial)
        for member in self._rows.members():
            counters = self._rows.member_replicas(member.node)
            if not write.is_partial:
                self.finish_discarding(member.node)
            elif counters is not None and counters.blobs_missing:
                self._rows.count_missing(
                    member.node, -counters.blobs_missing, -counters.bytes_missing
                )
                self._discard_list(member.node)
        self._retire_missing_rows()

    @property
    def _has_missing_rows(self) -> bool:
        """Whether each missing replica has a row."""
        return not self._index.is_partial and not self._index.counts_missing

    def advance_index(self) -> None:
        """Start or continue the backfills of the indexes."""
        self._index.continue_backfill()
        self._encodable.continue_backfill()
        self._retire_missing_rows()

    def _retire_missing_rows(self) -> None:
        """Discard the missing-replica rows as soon as the index can replace them."""
        if not self._index.counts_missing and self._index.should_count_missing():
            self._index.recount()
            for member in self._rows.members():
                self._discard_list(member.node)

    def _add_missing(self, write: writes.AddMissingReplica) -> None:
        if not self._has_missing_rows:
            return
        row_key = keys.missing_replica_key(write.node, write.blob)
        if self._rows.stored(row_key) is not None:
            return
        self._rows.add(row_key, records.encode_missing_replica(write.size_bytes))
        self._rows.count_missing(write.node, 1, write.size_bytes)

    def _remove_missing(self, write: writes.RemoveMissingReplica) -> None:
        if not self._has_missing_rows:
            return
        row_key = keys.missing_replica_key(write.node, write.blob)
        value = self._rows.take(row_key)
        if value is not None:
            size_bytes = records.decode_missing_replica(row_key, value)
            if write.node not in self._discarded_lists:
                self._rows.count_missing(write.node, -1, -size_bytes)

    def follow_members(self) -> None:
        """Count the missing replicas of new members, if the holder index maintains such counts."""
        if self._index.counts_missing:
            self._index.recount()

    def remove_member(self, node: NodeId) -> None:
        """Delete a removed member's counters and missing replicas, incrementally if there are many.

        Blob rows keep the node as a holder, because rules count only current members.
        """
        self._rows.delete_replica_counters(node)
        self._rows.take(DROP_PROGRESS.row_key(node))
        self._discard_list(node)

    def _discard_list(self, node: NodeId) -> None:
        """Delete a node's missing-replica rows. If there are many, later entries continue."""
        if node in self._discarded_lists:
            return
        if not self._delete_missing_rows(node, _DISCARDED_PER_ENTRY):
            self._save_discarded_lists([*self._discarded_lists, node])

    def _delete_missing_rows(self, node: NodeId, limit: int | None) -> bool:
        """Delete up to ``limit`` missing-replica rows of ``node``. Return whether none is left.

        For a removed node, this also deletes its dropped rows. The dropped rows of a member must
        stay, because they keep the catalog from listing files that the member is about to unlink.
        """
        # During ``remove_member``, the node is still in the member list, but its counters are
        # already deleted. A learner has counters, but is not in the list.
        is_member = self._rows.member_replicas(node) is not None and any(
            member.node == node for member in self._rows.members()
        )
        tables = [keys.missing_replica_prefix(node)]
        if not is_member:
            tables.append(dropped_prefix(node))
        count = 0
        for table in tables:
            while (row_key := self._rows.first_key(table)) is not None:
                if count == limit:
                    return False
                self._rows.take(row_key)
                count += 1
        return True

    def continue_deferred_work(self) -> None:
        """Delete and index a bounded number of rows. A million at once would stall every node."""
        self.advance_index()
        nodes = self._discarded_lists
        if nodes and self._delete_missing_rows(nodes[0], _DISCARDED_PER_ENTRY):
            self._save_discarded_lists(nodes[1:])

    def finish_discarding(self, node: NodeId) -> None:
        """Delete the rest of a node's old missing-replica list before it starts a new one."""
        if node in self._discarded_lists:
            self._delete_missing_rows(node, None)
            self._save_discarded_lists([other for other in self._discarded_lists if other != node])

    def _save_discarded_lists(self, nodes: list[NodeId]) -> None:
        self._discarded_lists = nodes
        self._rows.has_deferred_work = True
        if nodes:
            self._rows.replace(keys.DROPPING_KEY, records.encode_nodes(nodes))
        else:
            self._rows.take(keys.DROPPING_KEY)

    def _set_report_sequence(self, write: writes.SetReportSequence) -> None:
        counters = self._rows.member_replicas(write.node)
        if counters is None:  # A learner reports replicas before it becomes a member.
            self._rows.set_replica_counters(
                write.node, (self._rows.state.index, write.sequence, 0, 0)
            )
            return
        missing = (counters.blobs_missing, counters.bytes_missing)
        self._rows.set_replica_counters(
            write.node, (counters.since_index, write.sequence, *missing)
        )
