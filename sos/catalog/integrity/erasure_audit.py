"""Audits the rows of fragments against their parents, and the index of encodable blobs."""

from contextlib import suppress

from sos.base.errors import Corruption
from sos.catalog.schema.model import BlobRecord
from sos.catalog.schema.replicas.erasure_tables import ENCODABLE, ENCODABLE_BLOBS, Encodable
from sos.catalog.store.reading.row_reader import RowReader


class ErasureAudit:
    """Collects the totals of one scan. The caller counts the index's rows in ``index_rows``."""

    def __init__(self, rows: RowReader) -> None:
        self._rows = rows
        self._state = Encodable()
        with suppress(Corruption):  # The scan reports the row when it gets there.
            self._state = rows.get(ENCODABLE, None) or self._state
        self.index_rows = self._blobs = self._bytes = 0

    def take_blob(self, blob: BlobRecord) -> str:
        """Count a blob or a fragment. Return a description of any problem, or ""."""
        if blob.parent is not None:
            parent = self._rows.blob_file(blob.parent)
            if parent is None or blob not in parent.fragment_records():
                return "is a fragment that its parent does not list in this form"
        elif blob.scheme is not None:
            if blob.holders or len(set(blob.nodes)) != len(blob.nodes):
                return "is encoded, but lists a replica, or two fragments on one node"
            row_count = sum(self._rows.has_blob_file(fragment.blob) for fragment in blob.fragments)
            if row_count != blob.scheme.total:
                return "lacks the row of a fragment"
        elif self._state.admits(blob):
            if self._rows.stored(ENCODABLE_BLOBS + blob.blob) is not None:
                self._blobs += 1
                self._bytes += blob.size_bytes
            elif self._state.position is None or blob.blob <= self._state.position:
                return "is missing from the index of encodable blobs"
        return ""

    def compare(self) -> list[str]:
        """Return the differences between the blob rows and the index."""
        found = (self._blobs, self._bytes)
        kept = (self._state.blob_count, self._state.size_bytes)
        if found == kept and self.index_rows == self._blobs:
            return []
        index = f"the index has {self.index_rows} rows and counts {kept}"
        return [f"encodable blobs: the rows give {found}, but {index}"]
