"""Keeps the before-images of the changes that ``BucketChange`` makes. Pure.

A before-image takes its reference before the replaced version releases its own. A delete marker
stands for an absent key.

With a window, every change keeps a before-image. The first change in each second also writes a
*time mark* with the number before it. The state at the start of a second is that of the first mark
at or after it, or the current state if there is none. An idle bucket writes no marks.

- The time of a change comes from the node that proposes it, so `--at` is as exact as the nodes'
  clocks.
- Marks never go back. A change with an earlier time belongs to the newest mark, as does a change of
  an ACL or a lock. ``wrong_marks`` deals with the marks of a clock that was wrong. A node that
  knows that its clock is far from the others' answers writes with 503.
- During a switch, marks name the switch's number, so no time leads to half of a rollback. Writes
  outside its prefix count as made at its end, so such a mark also holds the time at which the
  rollback began. A snapshot from that mark reports this time.
"""

from sos.base.features import LEVEL_PROTECTION
from sos.catalog.rules.history.last_tags import place_for_tags
from sos.catalog.rules.view import AddImage, CatalogView, PutRow, Write
from sos.catalog.schema.model import BucketRecord, ObjectRecord, Window
from sos.catalog.schema.snapshots.history import ImageSpan, LastTags, TimeMark
from sos.catalog.schema.snapshots.history_tables import IMAGES, LAST_TAGS, TIME_MARKS, key_digest
from sos.catalog.schema.tables import RUNNING_TASKS


class ImageRecorder:
    """Collects the before-images of one command. ``history`` is for the bucket's new row."""

    __slots__ = (
        "_bucket",
        "_kept_etags",
        "_keys",
        "_now_ms",
        "_number",
        "_view",
        "history",
        "writes",
    )

    def __init__(self, view: CatalogView, bucket: BucketRecord, number: int, now_ms: int) -> None:
        assert bucket.history is not None
        self.history = bucket.history
        self.writes: list[Write] = []
        self._view = view
        self._bucket = bucket
        self._number = number
        self._now_ms = now_ms
        self._keys: set[str] = set()
        self._kept_etags: dict[str, str] = {}  # The ETags of this command's before-images, by key.

    def keep(self, key: str, record: ObjectRecord) -> bool:
        """Keep ``record`` if a snapshot or the window shows it, and return whether it is kept."""
        if key in self._keys:
            return False
        self._keys.add(key)
        history = self.history
        window = history.window
        since = self._view.newest_image(self._bucket.bucket_id, key)
        if record.tags and since:
            self._keep_earlier_tags(key, record, since)
        if window is not None:
            window = self._mark_time(window)
        elif since > history.newest:
            return False
        span = ImageSpan(key, since, self._number)
        self.writes.append(AddImage(self._bucket.bucket_id, span, record))
        self._kept_etags[key] = record.etag
        self.history = history._replace(
            image_count=history.image_count + 1,
            retained_bytes=history.retained_bytes + record.size_bytes,
            window=window,
        )
        return True

    def keep_tags(self, key: str, record: ObjectRecord) -> None:
        """Record the changed tags of an object, if it has a before-image. Call ``keep`` first."""
        if self._view.level() < LEVEL_PROTECTION:
            return
        own = (self._bucket.bucket_id, key_digest(key.encode()), self._number)
        is_kept_now = self._kept_etags.get(key) == record.etag
        if image := own if is_kept_now else place_for_tags(self._view, own, record):
            self.writes.append(PutRow(LAST_TAGS, (image, record.etag), LastTags(record.tags)))

    def _keep_earlier_tags(self, key: str, record: ObjectRecord, until: int) -> None:
        """Record tags that were changed below ``LEVEL_PROTECTION``, before they are lost."""
        old = self._view.get(IMAGES, (self._bucket.bucket_id, key_digest(key.encode()), until))
        if old is not None and old.etag == record.etag and old.tags != record.tags:
            self.keep_tags(key, record)

    def _mark_time(self, window: Window) -> Window:
        """Write a mark before the first change of a second. The marks never go back in time."""
        time_s = max(self._now_ms, window.since_ms) // 1000
        if time_s < window.unmarked_s:
            return window
        switch = self._bucket.switch  # No mark may name a state in the middle of a switch.
        number = switch.number if switch else self._number - 1
        task = self._view.get(RUNNING_TASKS, self._bucket.name) if switch else None
        frozen_ms = task.started_ms if task and task.prefix and task.options else None
        mark = TimeMark(window.opened, time_s, number, frozen_ms)
        key = (self._bucket.bucket_id, window.opened, time_s)
        self.writes.append(PutRow(TIME_MARKS, key, mark, is_new=True))
        return window._replace(unmarked_s=time_s + 1)
