"""Lists multipart uploads in progress, by key in byte order and then by creation."""

from sos.base.errors import Corruption
from sos.catalog.schema.keys import UPLOADS, describe, successor, upload_key
from sos.catalog.schema.model import UploadId, UploadRecord
from sos.catalog.schema.results import UploadPage
from sos.catalog.schema.upload_records import decode_upload, decode_uploads_of
from sos.catalog.store.environment import Transaction
from sos.catalog.store.listing.list_objects import common_prefix, rows_under


def list_uploads(
    transaction: Transaction,
    bucket_id: int,
    *,
    prefix: str,
    delimiter: str,
    after_key: str,
    after_upload: UploadId | None,
    limit: int,
) -> UploadPage:
    """Return the first ``limit`` uploads and common prefixes after a position."""
    page = _Page(limit)
    start = prefix.encode()
    cut = delimiter.encode()
    after = after_key.encode()
    target: bytes | None = max(start, after)
    while target is not None and not page.truncated:
        rows = rows_under(transaction, bucket_id, start, target, UPLOADS)
        target = None
        for row in rows:
            key, row_key, value = row
            if cut and (common := common_prefix(row, start, cut)) is not None:
                if common > after:
                    page.add_prefix(common.decode())
                target = successor(common)
                break
            if key == after and after_upload is None:
                continue
            for upload in decode_uploads_of(row_key, value):
                if key == after and after_upload is not None and upload <= after_upload:
                    continue
                page.add(_need(transaction, upload))
            if page.truncated:
                break
    return page.finish()


class _Page:
    """Collects entries up to the limit. One further entry marks the page as truncated."""

    def __init__(self, limit: int) -> None:
        self._left = limit
        self._uploads: list[UploadRecord] = []
        self._prefixes: list[str] = []
        self._last: tuple[str, UploadId | None] = ("", None)
        self.truncated = limit <= 0  # With a limit of 0, no rows are read.

    def add(self, record: UploadRecord) -> None:
        if self._take((record.key, record.upload)):
            self._uploads.append(record)

    def add_prefix(self, prefix: str) -> None:
        if self._take((prefix, None)):
            self._prefixes.append(prefix)

    def _take(self, entry: tuple[str, UploadId | None]) -> bool:
        if not self._left:
            self.truncated = True
            return False
        self._left -= 1
        self._last = entry
        return True

    def finish(self) -> UploadPage:
        key, upload = self._last
        return UploadPage(
            uploads=self._uploads,
            common_prefixes=self._prefixes,
            last_key=key,
            last_upload=upload,
            truncated=self.truncated and bool(key),
        )


def _need(transaction: Transaction, upload: UploadId) -> UploadRecord:
    row_key = upload_key(upload)
    value = transaction.get(row_key)
    if value is None:
        raise Corruption(f"{describe(row_key)}: the upload is listed under its key but has no row")
    return decode_upload(row_key, value)
