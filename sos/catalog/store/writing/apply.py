"""Applies log entries: decides each operation and performs its writes, in one transaction.

Each operation sees the writes of all earlier operations, including those in its own entry.
"""

import hashlib
import mmap
import struct
from collections.abc import Sequence
from functools import cached_property
from typing import Final, Protocol

from sos.base.failpoints import hit
from sos.base.features import (
    LEVEL,
    LEVEL_ERASURE,
    LEVEL_HOLDER_INDEX,
    LEVEL_QUOTAS,
    LEVEL_RECOVERY_EPOCH,
    LEVEL_SERVED_MIN,
    LEVEL_TRANSACTIONS,
    LEVEL_UNKNOWN,
    check_level,
)
from sos.base.names.roles import Role
from sos.catalog.rules import decide
from sos.catalog.rules.numbering import numbering_of
from sos.catalog.rules.view import PutAccessKey, ReplaceBlob, SetMasterKeys
from sos.catalog.schema import keys, records
from sos.catalog.schema.codec import (
    MEMBERS,
    OPERATIONS,
    decode_member_list,
    encode_formation,
    encode_members,
    encode_result,
)
from sos.catalog.schema.commands import (
    AbortUpload,
    CompleteUpload,
    CopyObject,
    CreateUpload,
    DeleteObject,
    DeleteObjects,
    Idempotent,
    Position,
    PutObject,
    RaiseGcWatermark,
    ReportHolders,
    UploadPart,
)
from sos.catalog.schema.decoded_entry import DecodedEntry, DecodedOperation, decode_operations
from sos.catalog.schema.model import AccessKeyRecord, FormationRecord, Member, Removal, RequestId
from sos.catalog.schema.numbering import SkipNumbers
from sos.catalog.schema.records import CatalogState
from sos.catalog.schema.results import Rejection, Result
from sos.catalog.schema.security.master_keys import MasterKeyState
from sos.catalog.schema.transaction import Transact
from sos.catalog.store.environment import Transaction
from sos.catalog.store.writing.blob_writer import BlobRowWriter
from sos.catalog.store.writing.history_writer import HistoryWriter
from sos.catalog.store.writing.part_counter import PartCounter
from sos.catalog.store.writing.upload_writer import UploadWriter
from sos.catalog.store.writing.wrapped_keys import KeyRewrapper
from sos.catalog.store.writing.writer import RowWriter

FORMAT_VERSION: Final = 1
CHAIN_BYTES: Final = 16
PAGE_BYTES: Final = min(mmap.PAGESIZE, 32 * 1024)  # LMDB's page size.
DIGEST_EVERY: Final = 1024
DIGESTS_KEPT: Final = 64
REMOVALS_KEPT: Final = 1000
_REQUEST_BYTES: Final = 16
_ENTRY: Final = struct.Struct(">QQ")
_TOO_OLD: Final = encode_result(Rejection.TOO_OLD_TO_REMEMBER)
# The commands of ordinary S3 traffic, which change no setting and start no task.
_ROUTINE_COMMANDS: Final = frozenset(
    {PutObject, CopyObject, DeleteObject, DeleteObjects, Transact}
    | {CreateUpload, UploadPart, CompleteUpload, AbortUpload}
    | {ReportHolders, RaiseGcWatermark, SkipNumbers}
)


class Entry(Protocol):
    """A log entry. The payload's first byte gives its kind, and an empty payload is a no-op."""

    @property
    def index(self) -> int: ...

    @property
    def term(self) -> int: ...

    @property
    def payload(self) -> bytes: ...

    @property
    def decoded(self) -> object:
        """The payload's ``DecodedEntry``, if the caller already has it."""


class Batch:
    """Applies entries, in order, in one write transaction at a time.

    A new batch reads about a dozen rows, so the store resumes a batch after its commit. That cannot
    change the writes, because they never depend on how entries are grouped into batches.
    """

    def __init__(
        self, transaction: Transaction, state: CatalogState, *, dedupe_entries: int
    ) -> None:
        self.state = state
        self._rows = RowWriter(transaction, state)
        self._blobs = BlobRowWriter(self._rows, kept_entries=dedupe_entries)
        self._part_counter = PartCounter(self._rows)
        self._uploads = UploadWriter(self._rows, self._blobs, self._part_counter)
        self._handlers = self._rows.handlers() | self._blobs.handlers() | self._uploads.handlers()
        self._rewrapper = KeyRewrapper(self._rows)
        self._handlers |= self._part_counter.handlers() | self._rewrapper.handlers()
        self._handlers |= HistoryWriter(self._rows).handlers()
        self._dedupe_entries = dedupe_entries
        self._transaction_id = transaction.id()
        self._skipped = numbering_of(self._rows).skipped
        self.loss_index = 0  # The last entry that reported the loss of a listed replica.
        self.control_index = 0  # The last entry with a command that is not routine.
        self.has_member_list = False
        self.held_bytes = 0  # An estimate of how much the commit will write.

    def resume(self, transaction: Transaction, state: CatalogState) -> bool:
        """Continue in a later transaction of the same file, after this batch has committed.

        Returns False if another writer has committed since, which may have changed cached rows.
        """
        if transaction.id() != self._transaction_id + 1:
            return False
        self._transaction_id += 1
        self.state = state
        self._rows.resume(transaction, state)
        self.has_member_list = False
        self.held_bytes = 0
        return True

    def finish(self) -> None:
        """Write the cached rows and the state row."""
        self._rows.finish()

    def take_changed_feeds(self) -> set[int]:
        """Return the ids of the buckets with new events or a new feed state since the last call."""
        changed = self._rows.changed_feeds
        self._rows.changed_feeds = set()
        return changed

    def commit(self) -> None:
        """Commit the transaction. Call ``finish`` first."""
        self._rows.transaction.commit()

    def abort(self) -> None:
        """Discard the transaction."""
        self._rows.transaction.abort()

    # --- entries ----------------------------------------------------------------------------------
    def apply(self, entry: Entry) -> list[bytes] | None:
        """Apply one entry. If it holds operations, return their encoded results in order.

        Every entry, even a no-op, also expires old results and does a step of the deferred work.
        """
        state = self.state
        index = entry.index
        assert index == state.index + 1, f"entry {index} does not follow {state.index}"
        state.index = index
        state.term = entry.term
        self._rows.trail.clear()
        self._forget_requests(index - self._dedupe_entries - 1)
        if self._rows.has_deferred_work:
            self._continue_deferred_work()
        payload = entry.payload
        results: list[bytes] | None = None
        if payload:
            if payload[0] == OPERATIONS:
                decoded = entry.decoded
                if type(decoded) is not DecodedEntry:
                    decoded = decode_operations(payload)
                results = self._apply_operations(index, decoded.operations)
            else:
                if payload[0] != MEMBERS:
                    check_level(f"log entry {index}", LEVEL_UNKNOWN)
                epoch, members = decode_member_list(payload)
                self._set_members(index, members, epoch=epoch)
                self.has_member_list = True
        # In a large catalog, every row dirties its own page. A 4 KiB body takes two pages.
        self.held_bytes += PAGE_BYTES * len(self._rows.trail) + 2 * len(payload)
        self._advance_chain(index, entry.term)
        return results

    def _continue_deferred_work(self) -> None:
        """Do a step of each kind of deferred work. The work has ended once no step writes a row."""
        written_count = len(self._rows.trail)
        self._blobs.continue_deferred_work()
        self._uploads.continue_releasing()
        self._part_counter.continue_backfill()
        self._rows.has_deferred_work = len(self._rows.trail) > written_count

    def continue_at(self, index: int) -> None:
        """Move to ``index`` without log entries, and drop the rows that would have expired."""
        for old in range(max(self.state.index - self._dedupe_entries, 0), self.state.index + 1):
            self._forget_requests(old)
            self._rows.trail.clear()
        for row_key, _ in list(self._rows.scan_rows(keys.DIGEST, keys.DIGEST)):
            self._rows.take(row_key)
        self.state.index = index

    def _apply_operations(self, index: int, operations: Sequence[DecodedOperation]) -> list[bytes]:
        """Apply each operation at most once, and return the encoded results.

        A resent request gets its saved result. A request that is too old to have one is rejected.
        """
        results: list[bytes] = []
        remembered: list[bytes] = []
        oldest = index - self._dedupe_entries
        for ordinal, operation in enumerate(operations):
            request_id = RequestId(operation.request_id)
            encoded = self._rows.stored_result(request_id)
            if encoded is None:
                if operation.first_index < oldest:
                    # The operation may have been applied and its result discarded. This rejection
                    # need not be stored, because every later resend is too old as well.
                    encoded = _TOO_OLD
                    self._rows.trail.append(encoded)
                else:
                    encoded = encode_result(self._apply_command(operation, index, ordinal))
                    if self._rows.feature_level < LEVEL:
                        self._rows.assert_level(encoded)
                    row = records.encode_number_and_bytes(index, encoded)
                    self._rows.add(keys.request_key(request_id), row)
                    remembered.append(request_id)
            results.append(encoded)
        if remembered:
            self._rows.add(keys.requests_of_key(index), b"".join(remembered))
        return results

    def _apply_command(self, operation: DecodedOperation, index: int, ordinal: int) -> Result:
        """Raise the feature level to the command's, decide the command, and perform its writes."""
        if operation.level > self._rows.feature_level:
            self._raise_level(operation.level, index)
        command = operation.command
        if command is None:
            return Rejection.UNKNOWN_COMMAND
        epoch = self._epoch if self._rows.feature_level >= LEVEL_RECOVERY_EPOCH else 0
        position = Position(index=index, ordinal=ordinal, epoch=epoch, skipped=self._skipped)
        decision = decide(self._rows, command, position)
        handlers = self._handlers
        for write in decision.writes:
            handlers[type(write)](write)
            hit("apply.in_command")
        self._rewrapper.note_writes(decision.writes)
        if type(command.write if type(command) is Idempotent else command) not in _ROUTINE_COMMANDS:
            self.control_index = index
        if isinstance(command, ReportHolders) and ReplaceBlob in map(type, decision.writes):
            self.loss_index = index
        elif type(command) is SkipNumbers:
            self._skipped = numbering_of(self._rows).skipped
        return decision.result

    @cached_property
    def _epoch(self) -> int:
        """The epoch of the stored member list, which `sos recover` changes."""
        return self._rows.member_list().epoch

    def _raise_level(self, level: int, index: int) -> None:
        """Raise the catalog's feature level, and start the backfills that the new level needs.

        Raises NewerFormat if this build cannot apply that level. Rejecting the command instead
        would make this replica diverge from the nodes that apply it.
        """
        check_level(f"log entry {index}", level)
        before = self._rows.feature_level
        self._rows.feature_level = level
        self._rows.has_deferred_work = True
        self._rows.replace(keys.LEVEL_KEY, records.encode_level(level))
        if before < LEVEL_QUOTAS <= level:
            self._part_counter.start_backfill()
        if before < LEVEL_HOLDER_INDEX <= level or before < LEVEL_ERASURE <= level:
            self._blobs.advance_index()
        if before < LEVEL_SERVED_MIN <= level:
            hit("migration.step")

    def _forget_requests(self, index: int) -> None:
        """Delete the saved results of the entry at ``index``. Expiry by index is deterministic."""
        if index < 0:
            return
        value = self._rows.take(keys.requests_of_key(index))
        if value is None:
            return
        ids = records.unseal(keys.requests_of_key(index), value)
        for start in range(0, len(ids), _REQUEST_BYTES):
            removed = self._rows.take(keys.REQUEST + ids[start : start + _REQUEST_BYTES])
            assert removed is not None, "a listed request id has no stored result"

    def _advance_chain(self, index: int, term: int) -> None:
        """Add the entry's writes to the running digest, and store that every ``DIGEST_EVERY``."""
        state = self.state
        trail = b"".join(self._rows.trail)
        content = state.chain + _ENTRY.pack(index, term) + trail
        state.chain = hashlib.blake2b(content, digest_size=CHAIN_BYTES).digest()
        if index % DIGEST_EVERY == 0:
            row = records.encode_number_and_bytes(index, state.chain)
            self._rows.add(keys.digest_key(index), row)
            old = index - DIGEST_EVERY * DIGESTS_KEPT
            if old >= 0:
                self._rows.take(keys.digest_key(old))

    # --- formation and members --------------------------------------------------------------------
    def form(self, record: FormationRecord) -> None:
        """Write the initial state at index 1 and term 0, which matches PySyncObj's first no-op."""
        state = self.state
        state.index = 1
        state.term = 0
        self._rows.add(keys.FORMAT_KEY, records.encode_number_and_bytes(FORMAT_VERSION, b""))
        self._rows.add(keys.FORMATION_KEY, encode_formation(record))
        root = AccessKeyRecord(
            access_key=record.root_access_key,
            secret_key=record.root_secret_key,
            root=True,
            enabled=True,
            created_ms=record.created_ms,
            sealed_secret=record.sealed_root_secret,
        )
        self._handlers[PutAccessKey](PutAccessKey(root))
        if record.sealed_root_secret is not None:
            self._raise_level(LEVEL_QUOTAS, 1)
            adopted = MasterKeyState(current=record.sealed_root_secret.key_id)
            self._handlers[SetMasterKeys](SetMasterKeys(adopted))
        self._rows.set_members(())
        self._set_members(1, record.members)
        if record.level > self._rows.feature_level:
            self._raise_level(record.level, 1)
        self._advance_chain(1, 0)

    def _set_members(self, index: int, members: tuple[Member, ...], *, epoch: int = 0) -> None:
        """Store a member list, and create or delete the replica counters of changed members.

        Removed members are recorded, and a role other than voter raises the feature level.

        Without the holder index, a new member starts with no missing replicas on record. Only an
        inventory comparison finds the older blobs that it lacks (``MemberReplicas.since_index``).
        """
        has_roles = any(member.role is not Role.VOTER for member in members)
        if has_roles and self._rows.feature_level < LEVEL_TRANSACTIONS:
            self._raise_level(LEVEL_TRANSACTIONS, index)
        before = {member.node for member in self._rows.members()}
        now = {member.node for member in members}
        for member in members:
            if member.node not in before:
                self._blobs.finish_discarding(member.node)
                counters = self._rows.member_replicas(member.node)
                sequence = 0 if counters is None else counters.report_sequence
                self._rows.set_replica_counters(member.node, (index, sequence, 0, 0))
        removed = [member for member in self._rows.members() if member.node not in now]
        for member in removed:
            self._blobs.remove_member(member.node)
        if removed:
            self._note_removed(removed)
        row = records.encode_number_and_bytes(index, encode_members(members, epoch=epoch))
        self._rows.replace(keys.MEMBERS_KEY, row)
        self._rows.set_members(members)
        self._epoch = epoch
        if now - before:
            self._blobs.follow_members()

    def _note_removed(self, members: Sequence[Member]) -> None:
        """Record the removed incarnations, which must never rejoin.

        Only the newest ``REMOVALS_KEPT`` are kept. Incarnations are random, so a new node never
        reuses a forgotten one.
        """
        removals = list(self._rows.removals())
        removals += [
            Removal(node=member.node, leaving=member.leaving, role=member.role.permanent)
            for member in members
        ]
        self._rows.replace(keys.REMOVED_KEY, records.encode_removals(removals[-REMOVALS_KEPT:]))
