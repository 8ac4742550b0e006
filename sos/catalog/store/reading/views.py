"""Read views: the catalog at one log position, over one LMDB read transaction.

A view must not be held across an await, because it keeps LMDB from reusing old pages.
"""

from collections.abc import Iterator, Sequence
from copy import replace
from itertools import islice
from types import TracebackType
from typing import Final, NoReturn, Protocol, cast

from sos.base.errors import Corruption
from sos.catalog.schema import keys, records
from sos.catalog.schema.model import (
    AccessKeyId,
    AccessKeyRecord,
    AccountRecord,
    BlobId,
    BlobRecord,
    NodeId,
    Switch,
    UploadId,
)
from sos.catalog.schema.records import CatalogState, unseal
from sos.catalog.schema.replicas.erasure_tables import ENCODABLE, ENCODABLE_BLOBS, Encodable
from sos.catalog.schema.replicas.holder_sets import HOLDER_SETS, HolderSet, indexed_prefix, set_key
from sos.catalog.schema.results import (
    Counters,
    Digests,
    ForgottenBlob,
    KeyPage,
    UploadPage,
    VersionPage,
    VersionPosition,
)
from sos.catalog.schema.tables import ACCOUNTS
from sos.catalog.store.environment import (
    Environment,
    LmdbError,
    Transaction,
    begin,
    translate_error,
)
from sos.catalog.store.idle_readers import IdleReaders
from sos.catalog.store.listing.list_objects import scan_keys
from sos.catalog.store.listing.list_uploads import list_uploads
from sos.catalog.store.listing.list_versions import scan_versions
from sos.catalog.store.reading import scans
from sos.catalog.store.reading.row_reader import RowReader
from sos.shared.redundancy import Scheme

_ID_BYTES: Final = 16


class _EndedTransaction:
    """Takes the place of the transaction in a closed view."""

    def get(self, *_: object) -> NoReturn:
        raise LmdbError("the view is closed")

    cursor = get

    def abort(self) -> None:
        """Do nothing: the transaction has already ended."""


_ENDED: Final = cast(Transaction, _EndedTransaction())


class View(RowReader):
    """A consistent read view with lookups, listings and counters. Use it as a context manager."""

    def __init__(self, transaction: Transaction, generation: int) -> None:
        super().__init__(transaction)
        self.generation = generation
        self._state: CatalogState = self.require_row(keys.STATE_KEY, _read_state)
        self.applied_index = self._state.index  # The last log entry that this view includes.
        # This identifies one state of the catalog.
        self.position = (generation, self.applied_index)

    def __enter__(self) -> View:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """End the transaction, and convert an LMDB error to Corruption or Unavailable."""
        self.close()
        if isinstance(error, LmdbError) and (meaning := translate_error(error)) is not None:
            raise meaning from error

    def close(self) -> None:
        """End the transaction, and free its reader slot. Repeated calls are harmless."""
        self.transaction.abort()
        # LMDB frees the slot only with the last reference to the transaction. The view itself can
        # live on in a traceback until a garbage collection, so it must give up its references.
        self.transaction = _ENDED
        self._get = _ENDED.get

    @property
    def applied_term(self) -> int:
        """The term of the entry at ``applied_index``."""
        return self._state.term

    def state(self) -> CatalogState:
        """Return a copy of the state row, which a new batch starts from."""
        return replace(self._state)

    def format_version(self) -> int:
        """Return the format version of the catalog."""
        return self.require_row(keys.FORMAT_KEY, records.decode_number_and_bytes)[0]

    def gc_watermark(self) -> int:
        """Return the GC watermark. An unreferenced file below it can never become referenced."""
        return self._state.gc_watermark

    # --- lists ------------------------------------------------------------------------------------
    def access_keys(self, *, after: str = "", limit: int) -> list[AccessKeyRecord]:
        """Return access keys by id, including revoked ones."""
        rows = self.scan_rows(keys.ACCESS_KEY, keys.access_key_key(AccessKeyId(after)) + b"\0")
        return [records.decode_access_key(*row) for row in islice(rows, limit)]

    def accounts(self, *, after: str = "", limit: int) -> list[AccountRecord]:
        """Return accounts by number, excluding the root account."""
        rows = self.scan_rows(ACCOUNTS.prefix, ACCOUNTS.row_key(after) + b"\0")
        return [ACCOUNTS.decode(*row) for row in islice(rows, limit)]

    def list_keys(
        self,
        bucket_id: int,
        *,
        prefix: str = "",
        delimiter: str = "",
        after: str = "",
        limit: int,
        switch: Switch | None = None,
    ) -> KeyPage:
        """Return the first slice of ``scan_keys``. An empty parameter counts as absent."""
        pages = scan_keys(
            self.transaction,
            bucket_id,
            prefix=prefix,
            delimiter=delimiter,
            after=after,
            limit=limit,
            switch=switch,
        )
        return next(pages)

    def list_versions(
        self,
        bucket_id: int,
        *,
        prefix: str = "",
        delimiter: str = "",
        after: VersionPosition | None = None,
        limit: int,
        switch: Switch | None = None,
    ) -> VersionPage:
        """Return the first slice of ``scan_versions``."""
        pages = scan_versions(
            self.transaction,
            bucket_id,
            prefix=prefix,
            delimiter=delimiter,
            after=after,
            limit=limit,
            switch=switch,
        )
        return next(pages)

    def list_uploads(
        self,
        bucket_id: int,
        *,
        prefix: str = "",
        delimiter: str = "",
        after_key: str = "",
        after_upload: UploadId | None = None,
        limit: int,
    ) -> UploadPage:
        """Return the first ``limit`` uploads in progress after a position.

        If ``after_upload`` is None, the position is after all uploads of ``after_key``.
        """
        return list_uploads(
            self.transaction,
            bucket_id,
            prefix=prefix,
            delimiter=delimiter,
            after_key=after_key,
            after_upload=after_upload,
            limit=limit,
        )

    def blobs(self, after: bytes = b"", limit: int = 1000) -> list[BlobRecord]:
        """Return the blobs with ids above ``after``, in order, excluding inline ones."""
        page: list[BlobRecord] = []
        for row_key, value in self.scan_rows(keys.BLOB, keys.BLOB + _past(after)):
            if len(page) >= limit:
                break
            page.append(records.decode_blob(row_key, value))
        return page

    def last_blob(self) -> bytes:
        """Return the greatest blob id, or b"". A scan stops there even if new blobs arrive."""
        if not self._state.blob_count:
            return b""
        cursor = self.transaction.cursor()
        has_last = cursor.prev() if cursor.set_range(keys.INLINE) else cursor.last()
        if not has_last or not cursor.key().startswith(keys.BLOB):
            raise Corruption("the last row of the blob table is missing")
        return records.decode_blob(cursor.key(), cursor.value()).blob

    def is_releasing(self) -> bool:
        """Return whether parts or abandoned uploads wait for later entries to release them."""
        tables = (keys.RELEASING, keys.ABANDONED)
        return any(next(self.scan_rows(table, table), None) is not None for table in tables)

    def has_holder_index(self) -> bool:
        """Return whether the index by holder set exists and covers every blob."""
        state = self.holder_index()
        return state is not None and state.position is None

    def holder_sets(
        self, after: Sequence[NodeId] | None = None, scheme: Scheme | None = None
    ) -> Iterator[HolderSet]:
        """Yield the sets after that of ``after`` and ``scheme``, in a fixed but arbitrary order.

        The sets cover every blob only if ``has_holder_index``. There can be one for each
        combination of nodes, so a caller on the event loop reads them in slices.
        """
        start = HOLDER_SETS.prefix
        if after is not None:
            start = HOLDER_SETS.row_key(set_key(after, scheme)) + b"\x00"
        for row in self.scan_rows(HOLDER_SETS.prefix, start):
            yield HOLDER_SETS.decode(*row)

    def blobs_held_by(
        self,
        holders: Sequence[NodeId],
        after: bytes = b"",
        limit: int = 1000,
        scheme: Scheme | None = None,
    ) -> list[BlobRecord]:
        """Return the blobs of one holder set with ids above ``after``, in order."""
        blobs = self.ids_held_by(holders, after, limit, scheme)
        return [self.require_row(keys.blob_key(blob), records.decode_blob) for blob in blobs]

    def ids_held_by(
        self,
        holders: Sequence[NodeId],
        after: bytes = b"",
        limit: int = 1000,
        scheme: Scheme | None = None,
    ) -> list[BlobId]:
        """Return the ids of ``blobs_held_by``, without reading the blobs' rows."""
        return self._ids(indexed_prefix(holders, scheme), after, limit)

    def encodable(self) -> Encodable | None:
        """Return the totals of ``encodable_ids``, or None below feature level 13."""
        return self.get(ENCODABLE, None)

    def encodable_ids(self, after: bytes = b"", limit: int = 1000) -> list[BlobId]:
        """Return the ids above ``after`` of the blobs that can be encoded, oldest first."""
        return self._ids(ENCODABLE_BLOBS, after, limit)

    def blob_ids(self, after: bytes, limit: int) -> list[BlobId]:
        """Return the ids of ``blobs``, without decoding their rows."""
        return self._ids(keys.BLOB, after, limit)

    def _ids(self, table: bytes, after: bytes, limit: int) -> list[BlobId]:
        page = []
        for row_key, value in islice(self.scan_rows(table, table + _past(after)), limit):
            unseal(row_key, value)
            page.append(BlobId(row_key[-_ID_BYTES:]))
        return page

    def forgotten(
        self, after: ForgottenBlob | None = None, limit: int = 1000
    ) -> list[ForgottenBlob]:
        """Return the blobs whose files can be deleted, in the order in which they were forgotten.

        A row is kept for a million log entries. A node that was away for longer finds the file with
        the GC sweep.
        """
        page: list[ForgottenBlob] = []
        start = keys.FORGOTTEN
        if after is not None:
            start = keys.forgotten_key(after.index, after.blob) + b"\x00"
        for row_key, value in self.scan_rows(keys.FORGOTTEN, start):
            if len(page) >= limit:
                break
            parent_index = records.decode_forgotten_parent_index(row_key, value)
            index = int.from_bytes(row_key[keys.PREFIX_BYTES : -_ID_BYTES], "big")
            blob = BlobId(row_key[-_ID_BYTES:])
            page.append(ForgottenBlob(index=index, blob=blob, parent_index=parent_index))
        return page

    # --- totals and digests -----------------------------------------------------------------------
    def total_bytes(self) -> int:
        """Return the size of all versions in all buckets."""
        return self._state.size_bytes

    def counters(self) -> Counters:
        """Return the totals that every write maintains."""
        state = self._state
        return Counters(
            bucket_count=state.bucket_count,
            object_count=state.object_count,
            size_bytes=state.size_bytes,
            blob_count=state.blob_count,
            blob_bytes=state.blob_bytes,
            forgotten_count=state.forgotten_count,
            gc_watermark=state.gc_watermark,
        )

    def digests(self) -> Digests:
        """Return the digests that members compare."""
        state = self._state
        kept = tuple(
            records.decode_number_and_bytes(row_key, value)
            for row_key, value in self.scan_rows(keys.DIGEST, keys.DIGEST)
        )
        return Digests(
            applied_index=state.index,
            applied_term=state.term,
            chain=state.chain,
            record_sum=state.record_sum,
            kept=kept,
        )

    # --- scans (see ``sos.catalog.store.reading.scans``) ------------------------------------------
    objects_of = scans.objects_of
    uploads_with = scans.uploads_with
    last_key_of = scans.last_key_of
    check_ends = scans.check_ends
    check_rows = scans.check_rows
    corrupt_bodies = scans.corrupt_bodies
    scan_digest = scans.scan_digest


def open_view(environment: Environment, generation: int, idle: IdleReaders | None = None) -> View:
    """Begin a view. Raises: Corruption or Unavailable, or LmdbError if neither applies."""
    transaction: Transaction | None = None
    try:
        transaction = idle.begin(environment) if idle else begin(environment)
        return View(transaction, generation)
    except BaseException as error:
        if transaction is not None:
            transaction.abort()
        if isinstance(error, LmdbError) and (meaning := translate_error(error)) is not None:
            raise meaning from error
        raise


_last_state: tuple[bytes, CatalogState] | None = None


def _read_state(row_key: bytes, value: bytes) -> CatalogState:
    """Decode the state row, with a cache of the last value. Callers must not modify the result."""
    global _last_state
    last = _last_state
    if last is not None and last[0] == value:
        return last[1]
    state = records.decode_state(row_key, value)
    _last_state = (value, state)
    return state


def _past(after: bytes) -> bytes:
    """Return the first position after ``after``, or the start if ``after`` is empty."""
    return after + b"\x00" if after else b""


class ViewSource(Protocol):
    """A node's own catalog, or one that another process only reads."""

    def view(self) -> View: ...
