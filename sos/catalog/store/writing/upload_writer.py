"""Writes the rows of multipart uploads within one transaction.

Each log entry releases a bounded number of parts. Releasing 10,000 at once, or 1,000 times that in
one DeleteObjects, would stall every node for seconds. The uploads of a deleted bucket are removed
in the same way.
"""

from collections.abc import Sequence
from itertools import groupby, islice
from operator import itemgetter
from typing import Final

from sos.base.features import LEVEL_DEFERRED_CLEANUP
from sos.base.limits import FINISHED_UPLOAD_MS, PARTS_RELEASED_MAX, UPLOADS_DROPPED_MAX
from sos.catalog.rules import view as writes
from sos.catalog.rules.replicas.blob import References
from sos.catalog.schema import keys, upload_records
from sos.catalog.schema.keys import PIECE, UPLOADS
from sos.catalog.schema.model import UploadId
from sos.catalog.store.writing.blob_writer import BlobRowWriter
from sos.catalog.store.writing.part_counter import PartCounter
from sos.catalog.store.writing.writer import Handlers, RowWriter

_PURGED_PER_WRITE: Final = 2  # More than one, so that the backlog of old rows shrinks.


class UploadWriter:
    """Performs the writes that concern multipart uploads. ``blobs`` releases the parts' bodies."""

    def __init__(self, rows: RowWriter, blobs: BlobRowWriter, counter: PartCounter) -> None:
        self._rows = rows
        self._blobs = blobs
        self._counter = counter
        self._release_left = 0
        self._is_releasing = self._rows.first_key(keys.RELEASING) is not None
        self._has_abandoned = (
            self._rows.feature_level >= LEVEL_DEFERRED_CLEANUP
            and self._rows.first_key(keys.ABANDONED) is not None
        )

    def handlers(self) -> Handlers:
        """Return the method that performs each kind of write."""
        return {
            writes.AddUpload: self._add_upload,
            writes.FinishUpload: self._finish_upload,
            writes.DropUploads: self._drop_uploads,
            writes.AbandonUploads: self._abandon_uploads,
            writes.ReleaseParts: self._release_parts,
        }

    def continue_releasing(self) -> None:
        """Continue releasing parts, and then abandoned uploads. This begins an entry's budget."""
        self._release_left = PARTS_RELEASED_MAX
        while self._is_releasing and self._release_left:
            row_key = self._rows.first_key(keys.RELEASING)
            if row_key is None:
                self._is_releasing = False
            elif self._release(UploadId(row_key[keys.PREFIX_BYTES :])):
                self._rows.take(row_key)
        if self._has_abandoned and self._release_left:
            self._continue_abandoning()

    def _continue_abandoning(self) -> None:
        row_key = self._rows.first_key(keys.ABANDONED)
        if row_key is None:
            self._has_abandoned = False
            return
        bucket_id = int.from_bytes(row_key[keys.PREFIX_BYTES :], "big")
        first = list(islice(self._rows.uploads_of_bucket(bucket_id), UPLOADS_DROPPED_MAX))
        for key, of_key in groupby(first, itemgetter(0)):
            self._drop_first(bucket_id, key, [upload for _, upload in of_key])
        if len(first) < UPLOADS_DROPPED_MAX:
            self._rows.take(row_key)

    def _release_parts(self, write: writes.ReleaseParts) -> None:
        self._rows.has_deferred_work = True  # The next entry must at least renew the budget.
        if not self._release(write.upload):
            self._rows.add(keys.releasing_key(write.upload), upload_records.encode_releasing())
            self._is_releasing = True

    def _release(self, upload: UploadId) -> bool:
        """Release as many parts as this entry's budget allows. Return whether none is left."""
        parts = self._rows.parts(upload, limit=self._release_left + 1)
        references = References(self._rows)
        remaining_count = len(parts)
        for number, part in parts.items():
            if not self._release_left:
                break
            cost = max(references.release_part(part), 1)  # A copied part can have many references.
            self._release_left = max(self._release_left - cost, 0)
            self._rows.take(keys.part_key(upload, number))
            remaining_count -= 1
        handlers = self._blobs.handlers()
        for write in references.writes():
            handlers[type(write)](write)
        if remaining_count:
            return False
        self._rows.take(keys.manifest_key(upload))
        return True

    # --- uploads ----------------------------------------------------------------------------------
    def _add_upload(self, write: writes.AddUpload) -> None:
        record = write.record
        self._rows.add(keys.upload_key(record.upload), upload_records.encode_upload(record))
        key = record.key.encode()
        row_key = keys.tree_key(UPLOADS, record.bucket_id, key)
        others = self._rows.read_row(row_key, upload_records.decode_joined_uploads) or b""
        before, behind = upload_records.uploads_around(others, record.upload)
        self._rows.replace(
            row_key, upload_records.encode_uploads_of((before, record.upload, behind))
        )
        if not others and len(key) > PIECE:
            self._rows.count_pointers(record.bucket_id, key, 1, UPLOADS)

    def _remove_upload(self, bucket_id: int, key: bytes, upload: UploadId) -> None:
        removed = self._rows.take(keys.upload_key(upload))
        assert removed is not None, "the upload to remove has no row"
        self._counter.remove_upload(bucket_id, upload)
        row_key = keys.tree_key(UPLOADS, bucket_id, key)
        all_of_key = self._rows.read_row(row_key, upload_records.decode_joined_uploads) or b""
        left = upload_records.uploads_around(all_of_key, upload)
        if any(left):
            self._rows.replace(row_key, upload_records.encode_uploads_of(left))
            return
        self._rows.take(row_key)
        if len(key) > PIECE:
            self._rows.count_pointers(bucket_id, key, -1, UPLOADS)

    def _finish_upload(self, write: writes.FinishUpload) -> None:
        record = write.record
        finished = write.finished
        self._remove_upload(record.bucket_id, record.key.encode(), record.upload)
        row = upload_records.encode_finished_upload(finished)
        self._rows.add(keys.finished_upload_key(record.upload), row)
        self._purge_finished(finished.finished_ms - FINISHED_UPLOAD_MS)

    def _purge_finished(self, before_ms: int) -> None:
        """Delete a few expired outcomes of finished uploads, in the order of their creation.

        The scan stops at the first outcome that has not expired, so an upload that finished late
        delays the deletion of later ones.
        """
        for _ in range(_PURGED_PER_WRITE):
            row_key = self._rows.first_key(keys.FINISHED_UPLOAD)
            if row_key is None:
                return
            record = self._rows.require_row(row_key, upload_records.decode_finished_upload)
            if record.finished_ms >= before_ms:
                return
            self._rows.take(row_key)

    def _drop_uploads(self, write: writes.DropUploads) -> None:
        """Remove the uploads one by one, because the digests of older releases cover each step."""
        for key, upload in list(self._rows.uploads_of_bucket(write.bucket_id)):
            self._remove_upload(write.bucket_id, key, upload)
            self._release_parts(writes.ReleaseParts(upload))

    def _abandon_uploads(self, write: writes.AbandonUploads) -> None:
        self._rows.add(keys.abandoned_key(write.bucket_id), upload_records.encode_abandoned())
        self._has_abandoned = True
        self._rows.has_deferred_work = True

    def _drop_first(self, bucket_id: int, key: bytes, uploads: Sequence[UploadId]) -> None:
        """Remove the first uploads of a key, and release their parts.

        The row that lists the key's uploads can take a megabyte. A search for parts can end next to
        that row, and then verifies its checksum. The row is therefore deleted first, and rewritten
        once at the end.
        """
        row_key = keys.tree_key(UPLOADS, bucket_id, key)
        all_of_key = self._rows.require_row(row_key, upload_records.decode_joined_uploads)
        self._rows.take(row_key)
        for upload in uploads:
            removed = self._rows.take(keys.upload_key(upload))
            assert removed is not None, "the upload to remove has no row"
            self._counter.remove_upload(bucket_id, upload)
            self._release_parts(writes.ReleaseParts(upload))
        _, left = upload_records.uploads_around(all_of_key, uploads[-1])
        if left:
            self._rows.add(row_key, upload_records.encode_uploads_of((left,)))
        elif len(key) > PIECE:
            self._rows.count_pointers(bucket_id, key, -1, UPLOADS)
