"""The walk that looks for what lifecycle rules let go; a job of the leader's gateway 0.

It reads this node's own view and only proposes: apply judges each version and upload again (``catalog/rules/lifecycle``).
So a view that is behind, a second walk beside this one, or one that ends in the middle do no harm.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from sos.base.telemetry import log
from sos.catalog.rules.lifecycle import EXPIRED_MAX
from sos.catalog.rules.versions import lifecycle
from sos.catalog.schema.commands import DueUpload, DueVersion, Expire
from sos.catalog.schema.lifecycle import DAY_MS, LifecycleRule, is_due
from sos.catalog.schema.model import BucketSetting
from sos.catalog.schema.results import Rejection, VersionPosition

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sos.base.clock import Clock
    from sos.catalog.schema.lifecycle import Rules
    from sos.catalog.schema.model import BucketRecord, UploadId
    from sos.catalog.schema.results import ListedObject
    from sos.catalog.store.views import View
    from sos.service.catalog_client import CatalogAccess

_ROWS_MAX: Final = 1000  # of one page: about 3 ms
_JUDGED_MAX: Final = 20_000  # rows of a page times rules: another 5 ms at most
_REST: Final = 4  # so many times as long as it worked, the walk rests


class _Place(NamedTuple):
    """Behind which version the next page begins; how that one's key stood there."""

    after: VersionPosition | None = None
    key: str = ""
    written_ms: int = 0  # of that version: the next older one is noncurrent since then
    noncurrent: int = 0  # versions of the key, up to that one


class _Found(NamedTuple):
    """What one page holds that is due; ``place``: of the next one, None at the end."""

    due: list[DueVersion]
    place: _Place | None


class ExpiryWalk:
    """Remembers which buckets were walked for the day: everything falls due at a midnight."""

    def __init__(self, access: CatalogAccess, clock: Clock) -> None:
        self._access = access
        self._clock = clock
        self._done: dict[int, tuple[Rules, int]] = {}

    async def run(self, now_ms: int) -> dict[str, Any]:
        """Walk every bucket with rules once, and propose what is due at ``now_ms``. Raises: Unavailable, OutcomeUnknown."""
        today = now_ms // DAY_MS
        done, self._done = self._done, {}
        proposed = 0
        for bucket, rules in self._access.peek(_buckets_with_rules):
            if done.get(bucket.bucket_id) != (rules, today):
                count = await self._walk_versions(bucket, rules, now_ms)
                count += await self._walk_uploads(bucket, rules, now_ms)
                if count:
                    log.info("expiry.bucket.done", bucket=bucket.name, proposed=count)
                proposed += count
                if any(is_due(rule.date_ms, now_ms) for rule in rules):
                    continue  # what comes now is due at once
            self._done[bucket.bucket_id] = (rules, today)
        return {"proposed": proposed}

    async def _walk_versions(self, bucket: BucketRecord, rules: Rules, now_ms: int) -> int:
        """How many were proposed."""
        count = 0
        for prefix in _prefixes(rules):
            place: _Place | None = _Place()
            while place is not None:
                started_s = self._clock.monotonic()
                query = partial(_find_versions, bucket, rules, prefix, place, now_ms)
                due, place = self._access.peek(query)
                for at in range(0, len(due), EXPIRED_MAX):
                    some = tuple(due[at : at + EXPIRED_MAX])
                    await self._propose(Expire(bucket=bucket.name, now_ms=now_ms, versions=some))
                count += len(due)
                await self._rest(started_s)
        return count

    async def _walk_uploads(self, bucket: BucketRecord, rules: Rules, now_ms: int) -> int:
        """How many were proposed."""
        count = 0
        after: tuple[str, UploadId | None] | None = ("", None)
        while after is not None:
            started_s = self._clock.monotonic()
            due, after = self._access.peek(partial(_find_uploads, bucket, rules, after, now_ms))
            if due:
                some = tuple(due)
                await self._propose(Expire(bucket=bucket.name, now_ms=now_ms, uploads=some))
            count += len(due)
            await self._rest(started_s)
        return count

    async def _propose(self, command: Expire) -> None:
        result = await self._access.propose(command)
        if isinstance(result, Rejection):
            log.info("expiry.refused", bucket=command.bucket, why=result.name)

    async def _rest(self, started_s: float) -> None:
        """Requests have the rest of this gateway, and of the log."""
        await asyncio.sleep((self._clock.monotonic() - started_s) * _REST)


def _buckets_with_rules(view: View) -> list[tuple[BucketRecord, Rules]]:
    bit = 1 << BucketSetting.LIFECYCLE.value
    return [
        (bucket, lifecycle(view, bucket)) for bucket in view.buckets() if bucket.configured & bit
    ]


def _prefixes(rules: Iterable[LifecycleRule]) -> list[str]:
    """The fewest prefixes that hold all keys that a rule may let go."""
    found: list[str] = []
    for prefix in sorted({rule.prefix or "" for rule in rules if rule.is_enabled}):
        if not found or not prefix.startswith(found[-1]):
            found.append(prefix)
    return found


def _find_versions(
    bucket: BucketRecord, rules: Rules, prefix: str, place: _Place, now_ms: int, view: View
) -> _Found:
    """What is due on the next page."""
    page = view.list_versions(
        bucket.bucket_id,
        prefix=prefix,
        after=place.after,
        limit=max(1, min(_ROWS_MAX, _JUDGED_MAX // len(rules))),
    )
    due = []
    _, key, written_ms, noncurrent = place
    for entry, is_latest in zip(page.versions, page.is_latest, strict=True):
        if is_latest:
            rule = _rule_of_current(view, bucket, rules, entry, now_ms)
            noncurrent = 0
        else:
            rule = None
            if entry.key == key:
                rule = _rule_of_noncurrent(
                    view, bucket, rules, entry, written_ms, noncurrent, now_ms
                )
            noncurrent += 1
        if rule is not None:
            due.append(DueVersion(entry.key, rule, None if is_latest else entry.version))
        key, written_ms = entry.key, entry.modified_ms
    if not page.truncated or page.last is None:
        return _Found(due, None)
    return _Found(due, _Place(page.last, key, written_ms, noncurrent))


def _rule_of_current(
    view: View, bucket: BucketRecord, rules: Rules, entry: ListedObject, now_ms: int
) -> int | None:
    """The place of the first rule that lets the current version go now."""
    if entry.is_marker and entry.older:
        return None
    expiry_ms = LifecycleRule.marker_expiry_ms if entry.is_marker else LifecycleRule.expiry_ms
    due = (
        at for at, rule in enumerate(rules) if is_due(expiry_ms(rule, entry.modified_ms), now_ms)
    )
    return _first_covering(view, bucket, rules, due, entry)


def _rule_of_noncurrent(
    view: View,
    bucket: BucketRecord,
    rules: Rules,
    entry: ListedObject,
    since_ms: int,
    newer: int,
    now_ms: int,
) -> int | None:
    due = (
        at
        for at, rule in enumerate(rules)
        if newer >= (rule.newer_noncurrent or 0)
        and is_due(rule.noncurrent_expiry_ms(since_ms), now_ms)
    )
    return _first_covering(view, bucket, rules, due, entry)


def _first_covering(
    view: View, bucket: BucketRecord, rules: Rules, due: Iterable[int], entry: ListedObject
) -> int | None:
    """Of the places ``due``. Listings do not show tags: only if a rule asks for some is the version itself read, and once."""
    record = None
    for at in due:
        rule = rules[at]
        if rule.tags and record is None:
            record = view.version(bucket.bucket_id, entry.key, entry.version)
        if rule.covers(entry.key, entry.size_bytes, () if record is None else record.tags):
            return at
    return None


def _find_uploads(
    bucket: BucketRecord,
    rules: Rules,
    after: tuple[str, UploadId | None],
    now_ms: int,
    view: View,
) -> tuple[list[DueUpload], tuple[str, UploadId | None] | None]:
    """The uploads on the next page that are due, and behind which one the page after it begins."""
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
        for at, rule in enumerate(rules):
            if is_due(rule.abort_ms(upload.initiated_ms), now_ms) and rule.covers(
                upload.key, 0, ()
            ):
                due.append(DueUpload(upload.upload, at))
                break
    return due, (page.last_key, page.last_upload) if page.truncated else None
