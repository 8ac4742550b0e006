"""Builds the note on public buckets that follows a list of rights.

It pauses often, because Raft shares the event loop.
"""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from sos.admin.stores.object_acls import QUICK_ROWS, search_object_acls
from sos.catalog.schema.model import NOBODY
from sos.catalog.store.reading.views import ViewSource
from sos.s3.access.buckets.public_read import public_access
from sos.s3.access.policy.context import context_of_time
from sos.s3.access.principals.principal import principal_of
from sos.s3.access.reports.exposure import ExposureKind, ObjectAcls, exposure_of, public_abilities
from sos.s3.access.reports.rules_index import IndexEntry, RulesIndex

_NAMES_MAX: Final = 20
_READ: Final = "read what is public"
# The work for one note. Buckets beyond it are reported as not examined.
_ROWS_MAX: Final = 25 * QUICK_ROWS
_EVALUATIONS_MAX: Final = 1000  # of rules that differ in more than the bucket's name


async def public_note(store: ViewSource, buckets: RulesIndex, now_ms: int) -> str:
    """Name the buckets that `sos bucket list` does not call private. Lists of rights omit them."""
    survey = _Survey(store, context_of_time(now_ms))
    with_grants = buckets.affecting(principal_of(NOBODY, ""))
    public: dict[str, list[str]] = {_READ: []}  # The names, by what everyone may do.
    unchecked = []
    for name, entry in buckets.entries.items():
        if name not in with_grants and not entry.rules.has_acls:
            continue
        kind = await survey.exposure(entry)
        if kind == "unchecked":
            unchecked.append(name)
        elif kind != "private":
            for rights in await survey.rights(entry):
                public.setdefault(rights, []).append(name)
        await asyncio.sleep(0)
    sentences = [
        f"Everyone may also {rights} in: {_listed(names)}"
        for rights, names in public.items()
        if names
    ]
    if unchecked:
        sentences.append(f"Not fully examined for public access: {_listed(unchecked)}")
    return ". ".join(sentences)


class _Survey:
    """Finds the exposure of many buckets within one budget."""

    def __init__(self, store: ViewSource, context: Mapping[str, str]) -> None:
        self._store = store
        self._context = context
        self._rows_left = _ROWS_MAX
        self._objects: dict[str, ObjectAcls] = {}  # By the bucket's name.
        # By the fingerprint of the rules, and by what the search of the objects has found.
        self._kinds: dict[tuple[bytes, bool, bool], ExposureKind] = {}
        self._abilities: dict[bytes, tuple[str, ...]] = {}  # By the fingerprint of the rules.

    async def exposure(self, entry: IndexEntry) -> ExposureKind:
        kind = self._evaluate(entry, ObjectAcls())
        if kind != "private" or not entry.rules.has_acls:
            return kind
        return self._evaluate(entry, await self._search(entry))

    async def rights(self, entry: IndexEntry) -> list[str]:
        """Say what everyone may do in a bucket that is not private."""
        if entry.fingerprint not in self._abilities:
            self._abilities[entry.fingerprint] = public_abilities(entry.rules, self._context)
        abilities = self._abilities[entry.fingerprint]
        is_readable = "read" in abilities or await self._has_public_object(entry)
        others = [word for word in abilities if not (is_readable and word in ("list", "read"))]
        rights = [_READ] if is_readable else []
        if others:
            rights.append(" and ".join(others))
        return rights or ["use other operations"]

    async def _has_public_object(self, entry: IndexEntry) -> bool:
        return entry.rules.has_acls and bool((await self._search(entry)).public_key)

    def _evaluate(self, entry: IndexEntry, objects: ObjectAcls) -> ExposureKind:
        cache_key = entry.fingerprint, bool(objects.public_key), objects.is_complete
        if cache_key not in self._kinds:
            if len(self._kinds) == _EVALUATIONS_MAX:
                return "unchecked"
            with self._store.view() as view:
                if (bucket := view.bucket(entry.rules.name)) is None:
                    return "private"
                public = public_access(partial(view.setting, bucket.bucket_id), bucket.name)
            self._kinds[cache_key] = exposure_of(entry.rules, public, objects, self._context).kind
        return self._kinds[cache_key]

    async def _search(self, entry: IndexEntry) -> ObjectAcls:
        if entry.rules.name not in self._objects:
            self._objects[entry.rules.name] = await self._search_within_budget(entry)
        return self._objects[entry.rules.name]

    async def _search_within_budget(self, entry: IndexEntry) -> ObjectAcls:
        if self._rows_left <= 0:
            return ObjectAcls(is_complete=False)
        with self._store.view() as view:
            if bucket := view.bucket(entry.rules.name):
                usage = view.usage(bucket)
                self._rows_left -= min(1 + usage.object_count + usage.version_count, QUICK_ROWS)
        return await search_object_acls(self._store, entry.rules, self._context, QUICK_ROWS)


def _listed(names: Sequence[str]) -> str:
    surplus = len(names) - _NAMES_MAX
    return ", ".join(names[:_NAMES_MAX]) + (f" and {surplus:,} more" if surplus > 0 else "")
