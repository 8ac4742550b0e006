"""Finds the versions and uploads that lifecycle rules expire. Runs in the leader's gateway 0.

The scan reads the local view and only proposes. Apply checks each version and upload again
(``sos.catalog.rules.buckets.lifecycle``), so a stale view, a concurrent scan or an interrupted
scan is harmless. The scan of a large bucket stores its position in the catalog, for the next
leader.
"""

import asyncio
from collections.abc import AsyncGenerator, Iterable, Iterator
from contextlib import aclosing
from copy import replace
from functools import partial
from hashlib import sha256
from typing import Final, NamedTuple

from msgspec import Struct

from sos.base.reporting.telemetry import log
from sos.base.timing.batch_size import batch_sizes
from sos.base.timing.clock import Clock
from sos.catalog.rules.buckets.lifecycle import EXPIRED_MAX, must_wait
from sos.catalog.rules.objects.versions import lifecycle
from sos.catalog.schema.buckets.lifecycle import Rules, is_due, pack_rules
from sos.catalog.schema.buckets.lifecycle_progress import LifecycleProgress
from sos.catalog.schema.commands import DueUpload, DueVersion, Expire, SetLifecycleProgress
from sos.catalog.schema.model import BucketRecord, BucketSetting, UploadId
from sos.catalog.schema.results import ListedObject, Rejection, VersionPosition
from sos.catalog.schema.tables import LIFECYCLE_SCANS, TRUSTED_TIME
from sos.catalog.store.reading.views import View
from sos.link.jobs import Job
from sos.service.catalog_access.client import CatalogClient
from sos.service.ingest.uploads import abort_idle_uploads
from sos.shared.lifecycle_rule import DAY_MS, LifecycleRule

PAGE_ROWS_MAX: Final = 1000  # Rows per page, which take about 3 ms.
# The limit on rows times rules per page, which takes up to another 5 ms.
_CHECKS_MAX: Final = 20_000
_SLEEP_FACTOR: Final = 4  # The scan sleeps this many times as long as it has worked.
_SAVE_ROWS: Final = 10_000  # The position is stored after this many rows.
_RECHECK_ROWS_MAX: Final = 10_000  # A search for new objects ends after this many unexpired rows.


class ExpireDue(Job[None, None], frozen=True):
    """Aborts idle uploads, and applies the lifecycle rules."""

    # Expiration is permanent, so a wrong clock must not trigger it. The leader therefore chooses a
    # time that both the trusted time and the clocks of a majority have reached.
    now_ms: int

    async def run(self, access: CatalogClient, scan: LifecycleScan) -> None:
        await abort_idle_uploads(access, self.now_ms)
        await scan.run(self.now_ms)


class _Cursor(NamedTuple):
    """The last version of a page, with the state of its key that the next page needs."""

    after: VersionPosition | None = None
    key: str = ""
    written_ms: int = 0  # The next older version has been noncurrent since this time.
    noncurrent: int = 0  # The key's noncurrent versions so far.


class _ExpiredPage(Struct, frozen=True):
    """The expired versions of one page, and the next page's position (None at the end)."""

    due: list[DueVersion]
    cursor: _Cursor | None
    row_count: int
    # The last key whose versions have all been seen, or "". The page's final key does not count,
    # because its versions may continue on the next page.
    done_key: str


class LifecycleScan:
    """Scans each bucket once a day, which suffices because everything expires at midnight."""

    def __init__(self, access: CatalogClient, clock: Clock) -> None:
        self._access = access
        self._clock = clock
        self._batch_size = batch_sizes(clock, EXPIRED_MAX)
        # The scan positions by bucket name. The catalog stores them only for large buckets.
        self._progress: dict[str, LifecycleProgress] = {}

    async def run(self, now_ms: int) -> int:
        """Scan every bucket whose rules are not paused, and propose what has expired at ``now_ms``.

        Return the number of proposed expirations. Raises: Unavailable, OutcomeUnknown.
        """
        active = self._access.peek(_buckets_with_rules)
        stored = self._access.peek(_stored_progress)
        # Forget the position of a bucket whose rules are paused or removed. An import or a rollback
        # can add old objects during a pause, so a new scan has to follow it.
        for name in sorted({*stored, *self._progress} - {bucket.name for bucket, _ in active}):
            await self._save_progress(name, None)
        doubts = self._access.peek(_doubts)
        proposed = 0
        for bucket, rules in active:
            known = stored.get(bucket.name), self._progress.get(bucket.name)
            start = _starting_point(bucket, rules, doubts, now_ms // DAY_MS, known)
            if start.after_key is None:
                count = await self._expire_new_objects(bucket, rules, now_ms)
            else:
                count = await self._scan(bucket, rules, start, now_ms)
            if count:
                log.info("expiry.bucket.done", bucket=bucket.name, proposed=count)
            proposed += count
            await asyncio.sleep(0)
        return proposed

    async def _scan(
        self, bucket: BucketRecord, rules: Rules, start: LifecycleProgress, now_ms: int
    ) -> int:
        """Scan a bucket from ``start`` to its end, and return the number of proposals."""
        is_paused = partial(must_wait, name=bucket.name)
        count = 0
        unsaved_rows = 0
        walk = self._walk_versions(bucket, rules, scan_prefixes(rules), now_ms, start.after_key)
        async with aclosing(walk) as pages:
            async for page in pages:
                count += len(page.due)
                unsaved_rows += page.row_count
                if self._access.peek(is_paused):  # Apply ignores the proposals during a pause.
                    await self._save_progress(bucket.name, None)
                    return count
                if unsaved_rows >= _SAVE_ROWS and page.done_key:
                    progress = replace(start, after_key=page.done_key)
                    await self._save_progress(bucket.name, progress, is_large=True)
                    unsaved_rows = 0
        count += await self._walk_uploads(bucket, rules, now_ms)
        end = None if self._access.peek(is_paused) else replace(start, after_key=None)
        await self._save_progress(bucket.name, end, is_large=unsaved_rows > PAGE_ROWS_MAX)
        return count

    async def _expire_new_objects(self, bucket: BucketRecord, rules: Rules, now_ms: int) -> int:
        """Expire the objects that were written after today's scan and are due at once.

        Only a rule with a date in the past does that, so only the prefixes of those rules are
        searched. They are usually almost empty. If they are not, the search ends early, and the
        next day's scan finds the rest.
        """
        prefixes = scan_prefixes(rule for rule in rules if is_due(rule.date_ms, now_ms))
        count = 0
        row_count = 0
        async with aclosing(self._walk_versions(bucket, rules, prefixes, now_ms)) as pages:
            async for page in pages:
                count += len(page.due)
                row_count += page.row_count
                if row_count - count >= _RECHECK_ROWS_MAX:
                    break
        return count

    async def _save_progress(
        self, name: str, progress: LifecycleProgress | None, *, is_large: bool = False
    ) -> None:
        """Remember a position, or discard it if ``progress`` is None.

        The position is also committed if the catalog has one already, or if the bucket is large.
        """
        if progress is None:
            self._progress.pop(name, None)
        else:
            self._progress[name] = progress
        if is_large or self._access.peek(lambda view: view.get(LIFECYCLE_SCANS, name)) is not None:
            await self._propose(SetLifecycleProgress(bucket=name, progress=progress))

    async def _walk_versions(
        self,
        bucket: BucketRecord,
        rules: Rules,
        prefixes: Iterable[str],
        now_ms: int,
        after_key: str | None = None,
    ) -> AsyncGenerator[_ExpiredPage]:
        """Propose the expired versions of each page, and then yield the page."""
        start = _Cursor(VersionPosition(key=after_key) if after_key else None)
        for prefix in prefixes:
            cursor: _Cursor | None = start
            while cursor is not None:
                started_s = self._clock.monotonic()
                query = partial(_find_versions, bucket, rules, prefix, cursor, now_ms)
                page = self._access.peek(query)
                for versions in self._batches(bucket, page.due):
                    await self._propose(
                        Expire(bucket=bucket.name, now_ms=now_ms, versions=versions)
                    )
                yield page
                cursor = page.cursor
                await self._pause(started_s)

    async def _walk_uploads(self, bucket: BucketRecord, rules: Rules, now_ms: int) -> int:
        """Propose the expired uploads of ``bucket``, and return their number."""
        count = 0
        after: tuple[str, UploadId | None] | None = ("", None)
        while after is not None:
            started_s = self._clock.monotonic()
            due, after = self._access.peek(partial(_find_uploads, bucket, rules, after, now_ms))
            for uploads in self._batches(bucket, due):
                await self._propose(Expire(bucket=bucket.name, now_ms=now_ms, uploads=uploads))
            count += len(due)
            await self._pause(started_s)
        return count

    def _batches[Due: (DueVersion, DueUpload)](
        self, bucket: BucketRecord, due: list[Due]
    ) -> Iterator[tuple[Due, ...]]:
        """Split ``due``, and size each batch by the time that the caller took for the last one."""
        size = self._batch_size(bucket.name)
        while batch := tuple(due[: size.keys]):
            began_s = self._clock.monotonic()
            yield batch
            size.note(len(batch), began_s)
            due = due[len(batch) :]

    async def _propose(self, command: Expire | SetLifecycleProgress) -> None:
        result = await self._access.propose(command)
        if isinstance(result, Rejection):
            log.info("expiry.refused", bucket=command.bucket, why=result.name)

    async def _pause(self, started_s: float) -> None:
        """Sleep, to leave most of the gateway's time and log capacity to client requests."""
        await asyncio.sleep((self._clock.monotonic() - started_s) * _SLEEP_FACTOR)


def _stored_progress(view: View) -> dict[str, LifecycleProgress]:
    return {
        bucket.name: progress
        for bucket in view.buckets()
        if (progress := view.get(LIFECYCLE_SCANS, bucket.name)) is not None
    }


def _doubts(view: View) -> bytes:
    """Name the jumps that the operator can confirm, which makes more versions due the same day."""
    time = view.get(TRUSTED_TIME, None)
    periods = () if time is None else time.wrong_dates
    return " ".join(period.jump_id for period in periods if period.downtime_ms).encode()


def _starting_point(
    bucket: BucketRecord,
    rules: Rules,
    doubts: bytes,
    today: int,
    known: Iterable[LifecycleProgress | None],
) -> LifecycleProgress:
    """Return the furthest of the ``known`` positions that is for the current rules and doubts.

    An unfinished scan of an earlier day is completed first, so that interruptions cannot starve the
    last keys. After a finished scan of an earlier day, today's scan starts from the beginning.
    """
    digest = sha256(b"%d " % bucket.bucket_id + pack_rules(rules) + doubts).digest()
    start = LifecycleProgress(rules_digest=digest, day=today, after_key="")
    furthest = max(
        (scan for scan in known if scan and scan.rules_digest == digest and scan.day <= today),
        key=lambda scan: (scan.day, scan.after_key is None, scan.after_key or ""),
        default=start,
    )
    is_finished = furthest.after_key is None
    return start if is_finished and furthest.day < today else furthest


def _buckets_with_rules(view: View) -> list[tuple[BucketRecord, Rules]]:
    return [
        (bucket, lifecycle(view, bucket))
        for bucket in view.buckets()
        if bucket.has(BucketSetting.LIFECYCLE) and not must_wait(view, bucket.name)
    ]


def scan_prefixes(rules: Iterable[LifecycleRule]) -> list[str]:
    """Return the smallest set of prefixes that covers all enabled rules."""
    found: list[str] = []
    for prefix in sorted({rule.prefix or "" for rule in rules if rule.is_enabled}):
        if not found or not prefix.startswith(found[-1]):
            found.append(prefix)
    return found


def _find_versions(
    bucket: BucketRecord, rules: Rules, prefix: str, cursor: _Cursor, now_ms: int, view: View
) -> _ExpiredPage:
    """Return the expired versions on the page after ``cursor``."""
    page = view.list_versions(
        bucket.bucket_id,
        prefix=prefix,
        after=cursor.after,
        limit=max(1, min(PAGE_ROWS_MAX, _CHECKS_MAX // len(rules))),
    )
    due = []
    _, previous_key, written_ms, noncurrent_count = cursor
    for entry, is_latest in zip(page.versions, page.is_latest, strict=True):
        if is_latest:
            rule = _rule_of_current(view, bucket, rules, entry, now_ms)
            noncurrent_count = 0
        else:
            rule = None
            if entry.key == previous_key:
                rule = _rule_of_noncurrent(
                    view, bucket, rules, entry, written_ms, noncurrent_count, now_ms
                )
            noncurrent_count += 1
        if rule is not None:
            due.append(DueVersion(entry.key, rule, None if is_latest else entry.version))
        previous_key = entry.key
        written_ms = entry.modified_ms
    done_key = next(
        (entry.key for entry in reversed(page.versions) if entry.key != previous_key), ""
    )
    following = None
    if page.truncated and page.last is not None:
        following = _Cursor(page.last, previous_key, written_ms, noncurrent_count)
    return _ExpiredPage(due, following, len(page.versions), done_key)


def _rule_of_current(
    view: View, bucket: BucketRecord, rules: Rules, entry: ListedObject, now_ms: int
) -> int | None:
    """Return the index of the first rule that expires the current version now."""
    # Removing this delete marker would make an older version current again.
    if entry.is_marker and entry.older:
        return None
    expiry_ms = LifecycleRule.marker_expiry_ms if entry.is_marker else LifecycleRule.expiry_ms
    due = (
        index
        for index, rule in enumerate(rules)
        if is_due(expiry_ms(rule, entry.modified_ms), now_ms)
    )
    return _first_covering(view, bucket, rules, due, entry)


def _rule_of_noncurrent(
    view: View,
    bucket: BucketRecord,
    rules: Rules,
    entry: ListedObject,
    since_ms: int,
    newer_count: int,
    now_ms: int,
) -> int | None:
    """Return the index of the first rule that expires a noncurrent version now.

    The version has been noncurrent since ``since_ms``, and its key has ``newer_count`` newer
    noncurrent versions.
    """
    due = (
        index
        for index, rule in enumerate(rules)
        if newer_count >= (rule.newer_noncurrent or 0)
        and is_due(rule.noncurrent_expiry_ms(since_ms), now_ms)
    )
    return _first_covering(view, bucket, rules, due, entry)


def _first_covering(
    view: View, bucket: BucketRecord, rules: Rules, due: Iterable[int], entry: ListedObject
) -> int | None:
    """Return the first of the rule indexes ``due`` whose filter matches ``entry``.

    Listings omit tags, so the version is read, once, only if a rule filters by tag.
    """
    record = None
    for index in due:
        rule = rules[index]
        if rule.tags and record is None:
            record = view.version(bucket.bucket_id, entry.key, entry.version)
        if rule.covers(entry.key, entry.size_bytes, () if record is None else record.tags):
            return index
    return None


def _find_uploads(
    bucket: BucketRecord,
    rules: Rules,
    after: tuple[str, UploadId | None],
    now_ms: int,
    view: View,
) -> tuple[list[DueUpload], tuple[str, UploadId | None] | None]:
    """Return the expired uploads on the next page, and the position of the page after it."""
    if not any(rule.is_enabled and rule.abort_days is not None for rule in rules):
        return [], None
    page = view.list_uploads(
        bucket.bucket_id,
        after_key=after[0],
        after_upload=after[1],
        limit=EXPIRED_MAX,
    )
    due = []
    for upload in page.uploads:
        for index, rule in enumerate(rules):
            if is_due(rule.abort_ms(upload.initiated_ms), now_ms) and rule.covers(
                upload.key, 0, ()
            ):
                due.append(DueUpload(upload.upload, index))
                break
    return due, (page.last_key, page.last_upload) if page.truncated else None
