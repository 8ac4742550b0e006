"""Writes the three rows of a before-image: the record, its log entry and its key."""

from sos.catalog.rules.history.last_tags import place_for_tags
from sos.catalog.rules.view import AddImage, RemoveImage
from sos.catalog.schema.keys import PIECE, tree_key
from sos.catalog.schema.snapshots.history import KeyHistory
from sos.catalog.schema.snapshots.history_tables import (
    IMAGE_KEYS,
    IMAGE_LOG,
    IMAGES,
    LAST_TAGS,
    ImageId,
    encode_key_history,
    image_id,
    key_digest,
    packed,
)
from sos.catalog.store.writing.writer import Handlers, RowWriter


class HistoryWriter:
    """Performs the writes of before-images. The rules count their references."""

    def __init__(self, rows: RowWriter) -> None:
        self._rows = rows

    def handlers(self) -> Handlers:
        """Return the method that performs each kind of write."""
        return {AddImage: self._add, RemoveImage: self._remove}

    def _add(self, write: AddImage) -> None:
        rows = self._rows
        span = write.span
        key = write.span.key.encode()
        image = (write.bucket_id, key_digest(key), span.until)
        rows.add(IMAGES.row_key(image), IMAGES.encode(write.record))
        rows.add(IMAGE_LOG.row_key(image), IMAGE_LOG.encode(span))
        store = rows.replace if span.since else rows.add
        history = KeyHistory(span.until, write.created)
        store(tree_key(IMAGE_KEYS, write.bucket_id, key), encode_key_history(history))
        if not span.since and len(key) > PIECE:
            rows.count_pointers(write.bucket_id, key, 1, IMAGE_KEYS)

    def _move_tags_to_older_image(self, image: ImageId) -> None:
        """Move the image's ``LAST_TAGS`` row to an older image of the same object, or delete it."""
        rows = self._rows
        record = rows.get(IMAGES, image)
        assert record is not None, "the rule has read the before-image"
        if (tags := rows.get(LAST_TAGS, (image, record.etag))) is None:
            return
        rows.take(LAST_TAGS.row_key((image, record.etag)))
        if older := place_for_tags(rows, image, record):
            rows.replace(LAST_TAGS.row_key((older, record.etag)), LAST_TAGS.encode(tags))

    def _remove(self, write: RemoveImage) -> None:
        """Delete a before-image, and keep its key's row pointed at the newest remaining image.

        The key's row and its ``LAST_TAGS`` rows are deleted with the key's last image.
        """
        rows = self._rows
        span = write.span
        key = write.span.key.encode()
        bucket_id = write.bucket_id
        digest = key_digest(key)
        image = (bucket_id, digest, span.until)
        tags_prefix = LAST_TAGS.prefix + packed(bucket_id) + digest
        if rows.has_rows(tags_prefix):
            self._move_tags_to_older_image(image)
        rows.take(IMAGES.row_key(image))
        rows.take(IMAGE_LOG.row_key(image))
        history = rows.key_history(bucket_id, span.key)
        if history.newest != span.until:
            return
        row_key = tree_key(IMAGE_KEYS, bucket_id, key)
        older = rows.row_before(IMAGES.prefix + packed(bucket_id) + digest, IMAGES.row_key(image))
        if older is None:
            rows.take(row_key)
            rows.count_pointers(bucket_id, key, -1, IMAGE_KEYS)
            while leftover := rows.first_key(tags_prefix):
                rows.take(leftover)
        else:
            newest = image_id(older[0])[2]
            rows.replace(row_key, encode_key_history(history._replace(newest=newest)))
