"""A bucket with lifecycle rules, which must remove what is due and nothing else (P36).

A day lasts ``DAY_MS`` here. The client computes each due time from the response to its write,
without the product's rules.
"""

import asyncio
from copy import replace
from itertools import count
from math import inf
from random import Random
from typing import TYPE_CHECKING, Final, NamedTuple

from sos.catalog.schema.buckets.lifecycle import pack_rules
from sos.catalog.schema.model import AccessKeyId, BucketSetting
from sos.catalog.schema.results import Rejection, Result
from sos.service.encryption.key_requests import SSE_S3
from sos.service.objects.requests import CreateUploadRequest, ObjectRef, PutRequest
from sos.shared.lifecycle_rule import LifecycleRule
from tests.support.node_sim.cluster import ACCESS_KEY
from tests.support.node_sim.workloads.bank import repeat
from tests.support.node_sim.workloads.clients import (
    HEADERS,
    Body,
    accepted,
    body_of,
    etag_of,
    get_body,
)

if TYPE_CHECKING:
    from sos.service.services import Services
    from tests.support.node_sim.placement_faults import PlacedCluster
    from tests.support.node_sim.workloads.clients import Clients

EXPIRING: Final = "expiring"
DAY_MS: Final = 1000
_KEY: Final = AccessKeyId(ACCESS_KEY)
_TAGS: Final = (("expires", "yes"),)
_BLOB_BYTES: Final = 17_000
_LATER_DAYS: Final = 1000  # No run lasts this long, but a clock that is an hour ahead gets there.
_OVERDUE_S: Final = 10.0
# The leader extrapolates reported clocks for up to 3 s, and its own timer may run 10% fast.
_DRIFT_MS: Final = 300
_PAUSE_S: Final = 0.3
_LISTED_MAX: Final = 1000
_RULES: Final = tuple(
    LifecycleRule(name=name, prefix=f"{name}/", **{"is_enabled": True} | fields)
    for name, fields in {
        "soon": {"days": 1, "abort_days": 2},
        "later": {"days": _LATER_DAYS, "abort_days": _LATER_DAYS},
        "tagged": {"days": 2, "tags": _TAGS},
        "large": {"days": 1, "larger_than": 100},
        "disabled": {"days": 1, "is_enabled": False},
        "replaced": {"noncurrent_days": 1},
    }.items()
)


class _Sample(NamedTuple):
    """A kind of object, and the days after which the rules must remove it."""

    folder: str
    days: float = inf
    noncurrent_days: float = inf
    size_bytes: int = 100
    tags: tuple[tuple[str, str], ...] = ()


_REPLACED: Final = _Sample("replaced", noncurrent_days=1)
_SAMPLES: Final = (
    _Sample("soon", days=1),
    _Sample("soon-not"),
    _Sample("later", days=_LATER_DAYS),
    _Sample("tagged", days=2, tags=_TAGS),
    _Sample("tagged", tags=(("expires", "no"),)),
    _Sample("large", days=1, size_bytes=_BLOB_BYTES),
    _Sample("large"),
    _Sample("disabled"),
    _REPLACED,
)
_UPLOAD_DAYS: Final = {"soon": 2, "later": _LATER_DAYS, "large": inf}


class _Item(NamedTuple):
    """A current ``object``, any ``version`` in a versioned bucket, or an ``upload``."""

    kind: str
    key: str
    etag: str = ""


def _due_ms(since_ms: int, days: float) -> float:
    """Add the days, and round up to the next midnight, as S3 does."""
    return (since_ms // DAY_MS + days + 1) * DAY_MS


class ExpiringObjects:
    """Runs a writer, and a reader that compares the listings with the due times."""

    def __init__(self, cluster: PlacedCluster) -> None:
        self._cluster, self._world = cluster, cluster.world
        self._encryption = SSE_S3 if cluster.configuration.encryption else None
        self._draw = Random(f"{cluster.world.seed}/lifecycle")
        self._numbers = count(1)
        self._due_ms: dict[_Item, float] = {}  # An unanswered request's items are left out.
        self._expired: set[_Item] = set()
        self._replaceable: list[tuple[_Sample, _Item]] = []

    async def fill(self, cases: Services) -> Result:
        """Write one item of each kind, and set the rules."""
        await asyncio.gather(
            *(self._put(cases, sample) for sample in _SAMPLES),
            *(self._open_upload(cases, folder) for folder in _UPLOAD_DAYS),
        )
        await self._replace(cases, *next(one for one in self._replaceable if one[0] is _REPLACED))
        return await cases.buckets.put_setting(
            cases.sessions.internal(), _KEY, EXPIRING, BucketSetting.LIFECYCLE, pack_rules(_RULES)
        )

    def start(self, clients: Clients) -> None:
        for turn in (self._write, self._compare):
            repeat(clients, self._world, self._draw, turn, _PAUSE_S / clients.slowdown)

    async def check(self, cases: Services) -> None:
        """Wait until all that is due now has gone, and read the objects that never expire."""
        now_ms, end_s = self._world.wall_ms(), self._world.now + _OVERDUE_S
        due = {item for item, due_ms in self._due_ms.items() if due_ms <= now_ms}
        while overdue := due & await self._compare(cases):
            if self._world.now > end_s:
                self._fail(f"{min(overdue)} is due, but is not removed")
                return
            await asyncio.sleep(_PAUSE_S)
        for item, due_ms in list(self._due_ms.items()):
            if item.kind == "object" and due_ms == inf:
                data = await get_body(cases, EXPIRING, item.key)
                if etag_of(data or b"") != item.etag and item in self._due_ms:
                    self._fail(f"{item} has lost its bytes")

    async def _write(self, cases: Services) -> None:
        draw = self._draw.random()
        if draw < 0.4 and self._replaceable:
            await self._replace(cases, *self._draw.choice(self._replaceable))
        elif draw < 0.9:
            await self._put(cases, self._draw.choice(_SAMPLES))
        else:
            await self._open_upload(cases, self._draw.choice(list(_UPLOAD_DAYS)))

    async def _put(self, cases: Services, sample: _Sample, key: str = "") -> int:
        """Write ``key`` or a new key, and return its Last-Modified."""
        number = next(self._numbers)
        target = ObjectRef(_KEY, EXPIRING, key or f"{sample.folder}/{number}")
        request = PutRequest(target, HEADERS, tags=sample.tags, encryption=self._encryption)
        body = Body(body_of(number, sample.size_bytes), 0.0, declares_length=True)
        stored = accepted(await cases.objects.put(cases.sessions.internal(), request, body))
        item = _Item("object", target.key, stored.etag)
        self._due_ms[item] = _due_ms(stored.modified_ms, sample.days)
        if self._cluster.configuration.versioning:  # Its expiration only adds a delete marker.
            self._due_ms[replace(item, kind="version")] = inf
        self._replaceable.append((sample, item))
        return stored.modified_ms

    async def _replace(self, cases: Services, sample: _Sample, old: _Item) -> None:
        """Overwrite an object. The key's age starts again, and so does the old version's."""
        self._replaceable.remove((sample, old))
        version = replace(old, kind="version")
        del self._due_ms[old]
        is_versioned = self._due_ms.pop(version, None) is not None
        since_ms = await self._put(cases, sample, old.key)
        if is_versioned:
            self._due_ms[version] = _due_ms(since_ms, sample.noncurrent_days)

    async def _open_upload(self, cases: Services, folder: str) -> None:
        session = cases.sessions.internal()
        target = ObjectRef(_KEY, EXPIRING, f"{folder}/{next(self._numbers)}")
        request = CreateUploadRequest(
            target, HEADERS, None, composite=False, encryption=self._encryption
        )
        created = accepted(await cases.uploads.create(session, request))
        upload = await cases.uploads.find(session, target, created.upload)
        if isinstance(upload, Rejection):
            if _UPLOAD_DAYS[folder] == inf:  # Any other upload may have expired already.
                self._cluster.watch.fail("P8", f"the upload to {target.key} is not found: {upload}")
            return
        due_ms = _due_ms(upload.initiated_ms, _UPLOAD_DAYS[folder])
        self._due_ms[_Item("upload", target.key)] = due_ms

    async def _compare(self, cases: Services) -> set[_Item]:
        """Check that only due items have gone and that none is back. Return the listed items."""
        written, expired = set(self._due_ms), set(self._expired)
        listed = await _list(cases)
        if returned := expired & listed:
            self._fail(f"{min(returned)} had expired, and is back")
        for item in sorted((written & self._due_ms.keys()) - listed - self._expired):
            if (early_ms := self._due_ms[item] - self._latest_time_ms()) > _DRIFT_MS:
                self._fail(f"{item} was removed {early_ms / DAY_MS:.2f} days early")
            self._expired.add(item)
            self._world.count(f"{item.kind}_expired")
        return listed

    def _latest_time_ms(self) -> int:
        """Return the latest time that two clocks may have shown, or one if it had the only vote."""
        ahead_ms = sorted([0, 0, *self._cluster.clocks_ahead_ms.values()])
        return self._world.wall_ms() + ahead_ms[-1 if self._world.counts["majority_lost"] else -2]

    def _fail(self, what: str) -> None:
        self._cluster.watch.fail("P36", what)


async def _list(cases: Services) -> set[_Item]:
    bucket = cases.sessions.internal(), _KEY, EXPIRING
    everything = {"prefix": "", "delimiter": "", "limit": _LISTED_MAX}
    page = accepted(await cases.buckets.list_versions(*bucket, after=None, **everything))
    uploads = accepted(
        await cases.uploads.list_uploads(*bucket, after_key="", after_upload=None, **everything)
    )
    assert not page.truncated
    items = {_Item("upload", upload.key) for upload in uploads.uploads}
    for version, is_latest in zip(page.versions, page.is_latest, strict=True):
        items.add(_Item("version", version.key, version.etag))
        if is_latest:
            items.add(_Item("object", version.key, version.etag))
    return items
