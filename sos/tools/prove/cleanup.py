"""Removes what a run wrote: objects, uploads and old versions, page by page, and only below its own prefix."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from urllib.parse import quote

from sos.tools.prove.s3 import NO_BUCKET, Fate, Outcome, Store, insist, xml_rows, xml_text
from sos.tools.prove.workload import Pacer

# Pages in a row of which nothing went: a listing may be a moment late, but not for ever.
_USELESS_MAX = 3
_LATE_S = 0.5
_SILENT_MAX = 3  # requests in a row without an answer

Row = tuple[str, str]  # a key, and the id of an upload or a version


async def clean(store: Store, pacer: Pacer, prefix: str, *, is_own_bucket: bool) -> bool:
    """Whether nothing is left below ``prefix``, nor the bucket if it is ours. May be cancelled at any time."""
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
        is_empty &= await _remove_all(store, pacer, prefix, query, elements, id_tag, remove)
    if is_own_bucket:
        removed = await insist(store.delete_bucket)
        return removed.is_ok or removed.reason == NO_BUCKET  # only an empty one is removed
    return is_empty


async def _remove_all(
    store: Store, pacer: Pacer, prefix: str, query: str, elements: tuple[str, ...], id_tag: str,
    remove: Callable[[Row], Awaitable[Outcome]],
) -> bool:  # fmt: skip
    """Page by page until none is left. False if the store does not list them, or a few pages long nothing went.

    Some stores ignore ``prefix``: what is not below it is somebody's.
    """
    before: set[Row] = set()
    useless = 0
    while True:
        await pacer.turn()
        page = await insist(partial(store.look, query))
        if page.fate is Fate.UNSUPPORTED:
            return True  # then there are none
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
        if useless == _USELESS_MAX or not await _remove(pacer, rows, remove):
            return False
        if useless:
            await asyncio.sleep(_LATE_S)
        before = rows


async def _remove(
    pacer: Pacer, rows: set[Row], remove: Callable[[Row], Awaitable[Outcome]]
) -> bool:
    """False where the store has fallen silent."""
    silent = 0
    for row in sorted(rows):
        await pacer.turn()
        outcome = await remove(row)
        silent = silent + 1 if outcome.fate is Fate.UNKNOWN and not outcome.is_busy else 0
        if silent == _SILENT_MAX:
            return False
    return True
