"""Removes the objects, uploads and versions that a run wrote below its own prefix."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from urllib.parse import quote

from sos.tools.checkers.prove.extensions.session import json_rows
from sos.tools.checkers.prove.s3 import (
    NO_BUCKET,
    Outcome,
    OutcomeKind,
    Store,
    with_retries,
    xml_rows,
    xml_text,
)
from sos.tools.checkers.prove.workload import RequestRateLimiter

# Give up after this many consecutive listings without progress. A listing may lag briefly.
_USELESS_MAX = 3
_LATE_S = 0.5
_SILENT_MAX = 3  # consecutive requests without a response

Row = tuple[str, str]  # a key, and the id of an upload or a version


async def clean(
    store: Store, limiter: RequestRateLimiter, prefix: str, *, is_own_bucket: bool
) -> bool:
    """Remove everything below ``prefix``, and the bucket if the run created it.

    Returns whether nothing is left. The call may be cancelled at any time.
    """
    below = f"prefix={quote(prefix, safe='')}"

    async def abort(row: Row) -> Outcome:
        return await store.abort(*row)

    async def delete(row: Row) -> Outcome:
        key, version = row
        return await store.delete(key, query=f"versionId={quote(version, safe='')}")

    async def delete_newest(row: Row) -> Outcome:
        return await store.delete(row[0])

    steps = (
        (f"list-type=2&{below}", ("Contents",), "", delete_newest),
        (f"{below}&uploads", ("Upload",), "UploadId", abort),
        (f"{below}&versions", ("Version", "DeleteMarker"), "VersionId", delete),
    )
    is_empty = True
    for query, elements, id_tag, remove in steps:
        is_empty &= await _remove_all(store, limiter, prefix, query, elements, id_tag, remove)
    if is_own_bucket:
        removed = await with_retries(store.delete_bucket)
        return removed.is_ok or removed.reason == NO_BUCKET  # only an empty bucket can be removed
    return is_empty


async def remove_buckets(store: Store, limiter: RequestRateLimiter, names: Sequence[str]) -> bool:
    """Remove buckets that the run created, with their snapshots. Returns whether all are gone."""
    for bucket in map(store.at, names):
        page = await with_retries(partial(bucket.look, "sos-snapshots"))
        if page.reason == NO_BUCKET:
            continue
        for row in json_rows(page, "snapshots") or ():
            query = f"name={quote(str(row.get('name')), safe='')}&sos-snapshots"
            await limiter.acquire()
            await with_retries(partial(bucket.call, "DELETE", query))
        if not page.is_ok or not await clean(bucket, limiter, "", is_own_bucket=True):
            return False
    return True


async def _remove_all(
    store: Store, limiter: RequestRateLimiter, prefix: str, query: str,
    elements: tuple[str, ...], id_tag: str, remove: Callable[[Row], Awaitable[Outcome]],
) -> bool:  # fmt: skip
    """List and remove page by page. Returns False if listing fails or removal makes no progress.

    Some stores ignore ``prefix``, so each key is checked: only the run's own keys are deleted.
    """
    before: set[Row] = set()
    useless = 0
    while True:
        await limiter.acquire()
        page = await with_retries(partial(store.look, query))
        if page.fate is OutcomeKind.UNSUPPORTED:
            return True  # a store without this feature has nothing to remove
        if not page.is_ok:
            return False
        rows = {
            (xml_text(row, "Key"), xml_text(row, id_tag) if id_tag else "")
            for element in elements
            for row in xml_rows(page.text, element)
            if xml_text(row, "Key").startswith(prefix)
        }
        if not rows:
            return xml_text(page.text, "IsTruncated") != "true"
        useless = useless + 1 if before and before <= rows else 0
        if useless == _USELESS_MAX or not await _remove(limiter, rows, remove):
            return False
        if useless:
            await asyncio.sleep(_LATE_S)
        before = rows


async def _remove(
    limiter: RequestRateLimiter, rows: set[Row], remove: Callable[[Row], Awaitable[Outcome]]
) -> bool:
    """Remove ``rows``. Returns False if the store has stopped responding."""
    silent = 0
    for row in sorted(rows):
        await limiter.acquire()
        outcome = await remove(row)
        silent = silent + 1 if outcome.fate is OutcomeKind.UNKNOWN and not outcome.is_busy else 0
        if silent == _SILENT_MAX:
            return False
    return True
