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

from collections.abc import Iterator, Mapping

from sos.base.features import LEVEL_PROTECTION, LEVEL_SAFE_DEFAULTS
from sos.catalog.rules.history.last_tags import place_for_tags
from sos.catalog.rules.history.log_blocks import BlockChanges
from sos.catalog.rules.view import AddImage, CatalogView, PutRow, Write
from sos.catalog.schema.fields import NUMBER_MAX
from sos.catalog.schema.model import BucketRecord, ObjectRecord, Window
from sos.catalog.schema.snapshots.history import ImageSpan, LastTags, LogBlock, TimeMark
from sos.catalog.schema.snapshots.history_tables import IMAGES, LAST_TAGS, TIME_MARKS, key_digest
from sos.catalog.schema.tables import RUNNING_TASKS


class ImageRecorder:
    """Collects the before-images of one command. ``history`` is for the bucket's new row."""

    __slots__ = (
        "_bucket",
        "_has_blocks",
        "_kept_etags",
        "_keys",
        "_now_ms",
        "_number",
        "_oldest",
        "_view",
        "_writes",
        "history",
    )

    def __init__(self, view: CatalogView, bucket: BucketRecord, number: int, now_ms: int) -> None:
        assert bucket.history is not None
        self.history = bucket.history
        self._writes: list[Write] = []
        self._view = view
        self._bucket = bucket
        self._number = number
        self._now_ms = now_ms
        self._has_blocks = view.level() >= LEVEL_SAFE_DEFAULTS
        # For each changed key, ``KeyHistory.created`` and whether it had an object.
        self._keys: dict[str, tuple[int, bool]] = {}
        self._oldest = NUMBER_MAX  # ``LogBlock.oldest`` of this command's before-images.
        self._kept_etags: dict[str, str] = {}  # The ETags of this command's before-images, by key.

    def keep(self, key: str, record: ObjectRecord) -> bool:
        """Keep ``record`` if a snapshot or the window shows it, and return whether it is kept."""
        if key in self._keys:
            return False
        history = self.history
        window = history.window
        since, created = self._view.key_history(self._bucket.bucket_id, key)
        if self._has_blocks and not since and record.is_marker and not record.commit_index:
            created = self._number
        self._keys[key] = created, not record.is_marker
        if record.tags and since:
            self._keep_earlier_tags(key, record, since)
        if window is not None:
            window = self._mark_time(window)
        elif since > history.newest:
            return False
        span = ImageSpan(key, since, self._number)
        self._writes.append(AddImage(self._bucket.bucket_id, span, record, created))
        if created != self._number:
            self._oldest = min(self._oldest, since)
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
            self._writes.append(PutRow(LAST_TAGS, (image, record.etag), LastTags(record.tags)))

    def writes(self, current: Mapping[str, ObjectRecord | None]) -> Iterator[Write]:
        """Yield all writes. ``current`` has each changed key's version after the command."""
        yield from self._writes
        if not self._has_blocks:
            return
        number = self._number
        blocks = BlockChanges(self._view, self._bucket.bucket_id)
        existing = 0
        for key, (created, had_object) in self._keys.items():
            record = current[key]
            change = (record is not None and not record.is_marker) - had_object
            if created == number:
                existing += change
            elif created and change:
                blocks.count_existing(created, change, number)
        if count := len(self._kept_etags):
            rows = LogBlock(
                start=number, end=number, row_count=count, oldest=self._oldest, existing=existing
            )
            blocks.append(rows, self.history.newest)
        yield from blocks.writes()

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
        self._writes.append(PutRow(TIME_MARKS, key, mark, is_new=True))
        return window._replace(unmarked_s=time_s + 1)
