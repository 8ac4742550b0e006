"""Serves one request of a mirror on its source. See docs/reference/admin-api.md.

Each pair of a mirror and an access key has a lease on up to three snapshots, named
``mirror-NUMBER``. A bucket has at most 16 leases. With a new key, a mirror can read its earlier
snapshots but not delete them.

Requests renew the lease, which costs an idle mirror one log entry in 5 minutes. The snapshots
expire ``lease-s`` seconds after the last renewal: one day, by default and at most. You can delete
them sooner, like any snapshot. Reads then get ``NoSuchSnapshot``, and the mirror compares in full.
They do not prevent DeleteBucket.

A mirror that keeps asking for snapshots without applying one also loses its base after ``lease-s``
seconds. Each snapshot retains at most what the bucket held at its time. ``sos snapshot list`` shows
the retained bytes.

The source answers 409 ``MirrorSourceChanged``, and the mirror stops, in these cases:

- The cluster was reinstalled, recovered or restored, or the bucket was created again.
- ``base`` is later than the last snapshot that the source took for this mirror, as after its disks
  were reverted. If the source does not know the mirror, the snapshots of all mirrors count.
- ``sos bucket delete --force`` has begun. It stops the mirrors before it deletes an object.

A key learns of a skipped bucket of its own account if its policies allow ``s3:ListAllMyBuckets``,
or ``sos:MirrorBucket`` on that bucket or on ``*``. The root key learns of every bucket.

A key of the bucket's account also learns the names of that account's users and roles, and the ids
of its keys, that may use the bucket: at most 1,000, and no secret. A key that is limited to certain
buckets does not, nor one with a Deny of ``iam:ListUsers``, ``iam:ListRoles`` or
``iam:ListAccessKeys``.

Encrypted objects travel as ciphertext. An SSE-S3 data key is wrapped with AES-SIV under a key
derived from the caller's secret, and an SSE-C data key stays wrapped under the customer's key.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from copy import replace
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from sos.base.errors import OutcomeUnknown, SosError, Unavailable
from sos.base.text.redaction import repr_without
from sos.base.timing.clock import Clock
from sos.catalog.rules.buckets.encryption_default import has_cluster_default
from sos.catalog.rules.buckets.lifecycle import is_paused
from sos.catalog.rules.history.leased_snapshots import is_confirmed, leased, leases_of
from sos.catalog.rules.history.log_blocks import spans_after
from sos.catalog.rules.mirror.settings import basis_of
from sos.catalog.schema.buckets.bucket_aspects import MIRRORED_SETTINGS
from sos.catalog.schema.mirroring.mirror_leases import MirrorLease, SetMirrorLease
from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.model import BucketRecord, Encryption, ObjectRecord
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.security.identity_tables import DELETED_HOLDERS
from sos.catalog.store.reading.views import View
from sos.service.encryption.keys import DataKeys
from sos.service.mirror.inventory import stored_segments
from sos.service.mirror.messages import Buckets, Description, Page, Round, sealing_key
from sos.service.mirror.pages import PageQuery, PageReader
from sos.service.objects.parts import Segment
from sos.shared.cluster_names import public_name
from sos.shared.mirrors import RENEWAL_S_MAX
from sos.shared.origins import origin_of

if TYPE_CHECKING:
    from sos.service.buckets.snapshots import BucketCall

_POLL_S: Final = 0.1
_POLLS_PER_REVISION: Final = 10  # One poll in this many checks the protection, not the objects.
_RENEWALS: Final = 24  # A lease is renewed at least this often within its duration.


class SourceChanged(SosError):
    """The bucket does not continue the state that the mirror has copied."""


def cluster_name(view: View) -> str:
    return public_name(view.formation().cluster_id)


def lineage_of(view: View, bucket: BucketRecord) -> str:
    return f"{cluster_name(view)}-{view.member_list().epoch}-{bucket.bucket_id}"


def _revision_of(view: View, bucket: BucketRecord) -> str:
    """Return a digest of what a promotion applies. Unlike a description, it needs no scan."""
    mirror = view.get(MIRRORS, bucket.name) if bucket.is_mirror else None
    flags = is_paused(view, bucket.name), has_cluster_default(view), bucket.version_count > 0
    deleted = view.get(DELETED_HOLDERS, bucket.owner)
    return origin_of(
        b"".join(deleted.digests) if deleted else b"",
        repr((bucket.versioning, bucket.configured, bucket.access_epoch, bucket.quota, flags)),
        basis_of(bucket, mirror) if mirror else b"",
        *(view.setting(bucket.bucket_id, setting) or b"" for setting in MIRRORED_SETTINGS),
    ).hex()


def describe_buckets(
    view: View, names: tuple[str, ...], skipped: dict[str, str], *, is_root_key: bool
) -> Buckets:
    upstream = [
        (name, mirror.base.lineage.decode().partition("-")[0] if mirror.base else "")
        for name in names
        if (mirror := view.get(MIRRORS, name))
    ]
    empty = tuple(name for name in names if not has_objects(view, name))
    return Buckets(
        cluster=cluster_name(view),
        names=names,
        empty=empty,
        mirrors=tuple(upstream),
        skipped=tuple(skipped.items()),
        is_root_key=is_root_key,
    )


def has_objects(view: View, name: str) -> bool:
    bucket = view.bucket(name)
    return bucket is not None and view.usage(bucket).object_count > 0


class MirrorSource(Struct, frozen=True, kw_only=True):
    """Each read is authorized, and checks the lineage. Raises: SourceChanged, NotAllowed."""

    call: BucketCall
    mirror: str
    lineage: str  # Empty before the first round.
    base: int
    revision: str  # Of the description that the mirror has.
    describe: Callable[[View, BucketRecord], Description]
    check_decryption: Callable[[str, ObjectRecord], None]  # For a key and its object.
    secret_key: str
    keys: DataKeys
    clock: Clock

    __repr__ = repr_without("secret_key")

    async def open_round(self, lease_s: int) -> Round | Rejection:
        """Return the base if it is current, and otherwise a new snapshot."""
        time_ms = self.clock.wall_ms()

        def if_idle(view: View, bucket: BucketRecord) -> Round | Rejection | None:
            return None if self._has_changed(view) else self._round(time_ms, view, bucket)

        idle = await self._read(if_idle)
        if isinstance(idle, Round):
            await self._renew(lease_s, oldest=self.base)
        if idle is not None:
            return idle
        if refusal := await self.set_lease(lease_s, takes_snapshot=True):
            return refusal
        return await self._read(
            lambda view, bucket: self._round(time_ms, view, bucket, is_new=True)
        )

    async def present_description(self) -> Round | Rejection:
        """Return a round without a snapshot and without objects. This writes nothing."""
        time_ms = self.clock.wall_ms()

        def query(view: View, bucket: BucketRecord) -> Round:
            revision = _revision_of(view, bucket)
            return Round(
                lineage=lineage_of(view, bucket),
                snapshot=0,
                time_ms=time_ms,
                changes=None,
                versioning=bucket.versioning,
                settings=(),
                revision=revision,
                description=replace(self.describe(view, bucket), revision=revision),
            )

        return await self._read(query)

    async def wait_for_change(self, wait_s: int, interrupt: asyncio.Future[None]) -> None:
        deadline_s = self.clock.monotonic() + wait_s
        for poll in count(1):
            if interrupt.done() or self.clock.monotonic() >= deadline_s:
                return
            has_news = self._has_changed if poll % _POLLS_PER_REVISION else self._is_revised
            if self.call.session.peek(has_news):
                return
            await asyncio.wait([interrupt], timeout=_POLL_S)

    async def has_lease(self) -> bool | Rejection:
        def query(view: View, _: BucketRecord) -> bool:
            lease = self._lease(view)
            return lease is not None and bool(lease.snapshots)

        return await self._read(query)

    async def page(self, query: PageQuery) -> Page | Rejection:
        return await self._read_snapshot(query.snapshot, partial(self._page, query))

    async def body(self, snapshot: int, key: str) -> list[Segment] | Rejection:
        """Locate the stored bytes of an object."""

        def query(view: View, bucket: BucketRecord) -> list[Segment] | Rejection:
            record = view.object_at(bucket.bucket_id, key, snapshot)
            return Rejection.NO_SUCH_KEY if record is None else stored_segments(view, record)

        return await self._read_snapshot(snapshot, query)

    async def set_lease(self, lease_s: int, *, takes_snapshot: bool = False) -> Rejection | None:
        command = SetMirrorLease(
            access_key=self.call.access_key,
            bucket=self.call.bucket,
            mirror=self.mirror,
            holder=self.call.access_key,
            now_ms=self.clock.wall_ms(),
            lease_s=lease_s,
            base=self.base,
            takes_snapshot=takes_snapshot,
            records_progress=True,
        )
        result = await self.call.session.propose(command)
        return result if isinstance(result, Rejection) else None

    async def _renew(self, lease_s: int = 0, oldest: int = 0) -> None:
        """Renew the lease if that is due, or to record that the mirror has applied ``oldest``."""
        lease = self.call.session.peek(self._lease)
        if lease is None or not lease.snapshots:
            return
        lease_s = lease_s or lease.lease_s
        period_s = min(lease_s / _RENEWALS, RENEWAL_S_MAX)
        is_due = abs(self.clock.wall_ms() - lease.renewed_ms) > period_s * 1000
        has_advanced = lease.snapshots[0] < oldest or (
            lease.snapshots == (oldest,) and self.call.session.peek(self._awaits_confirmation)
        )
        if is_due or has_advanced or lease_s != lease.lease_s:
            with suppress(Unavailable, OutcomeUnknown):  # The next request tries again.
                await self.set_lease(lease_s)

    async def _read[T](self, query: Callable[[View, BucketRecord], T]) -> T | Rejection:
        def checked(view: View, bucket: BucketRecord) -> T:
            self._check_lineage(view, bucket)
            return query(view, bucket)

        return await self.call.read(checked)

    async def _read_snapshot[T](
        self, snapshot: int, query: Callable[[View, BucketRecord], T | Rejection]
    ) -> T | Rejection:
        def if_held(view: View, bucket: BucketRecord) -> T | Rejection:
            is_held = {snapshot, self.base or snapshot} <= self._readable(view, bucket)
            return query(view, bucket) if is_held else Rejection.NO_SUCH_SNAPSHOT

        result = await self._read(if_held)
        if not isinstance(result, Rejection):
            await self._renew()
        return result

    def _check_lineage(self, view: View, bucket: BucketRecord) -> None:
        if not self.lineage:
            return
        actual = lineage_of(view, bucket)
        leases = leases_of(view, bucket)
        if self.lineage.rpartition("-")[0] != actual.rpartition("-")[0]:
            raise SourceChanged("The source cluster was reinstalled, recovered or restored.")
        if self.lineage != actual:
            raise SourceChanged("The source bucket was deleted and created again.")
        if 0 < self.base <= leases.revoked:
            raise SourceChanged("The source bucket is being deleted.")
        if not leases.may_continue(self.mirror, self.base):
            raise SourceChanged("The source has gone back to a state before the mirror's.")

    def _lease(self, view: View) -> MirrorLease | None:
        bucket = view.bucket(self.call.bucket)
        return leases_of(view, bucket).find(self.mirror, self.call.access_key) if bucket else None

    def _awaits_confirmation(self, view: View) -> bool:
        bucket = view.bucket(self.call.bucket)
        lease = self._lease(view)
        return bucket is not None and lease is not None and not is_confirmed(view, bucket, lease)

    def _readable(self, view: View, bucket: BucketRecord) -> set[int]:
        """Return the mirror's snapshots, including those that it took with an earlier key."""
        leases = (lease for lease in leases_of(view, bucket).leases if lease.mirror == self.mirror)
        return {snapshot.number for snapshot in leased(view, bucket, leases)}

    def _has_changed(self, view: View) -> bool:
        """Return False only if the caller holds the base, and no object was written after it."""
        bucket = view.bucket(self.call.bucket)
        lease = self._lease(view)
        if bucket is None or lease is None:
            return True
        is_held = any(snapshot.number == self.base for snapshot in leased(view, bucket, [lease]))
        return not is_held or any(spans_after(view.scan_rows, bucket.bucket_id, self.base))

    def _is_revised(self, view: View) -> bool:
        bucket = view.bucket(self.call.bucket)
        return bucket is not None and self.revision != _revision_of(view, bucket)

    def _round(
        self, time_ms: int, view: View, bucket: BucketRecord, *, is_new: bool = False
    ) -> Round | Rejection:
        lease = self._lease(view)
        readable = self._readable(view, bucket)
        query = PageQuery(lease.newest if lease and is_new else self.base, self.base)
        if query.snapshot not in readable:
            return Rejection.NO_SUCH_SNAPSHOT
        revision = _revision_of(view, bucket)
        description = None
        if revision != self.revision:
            description = replace(self.describe(view, bucket), revision=revision)
        return Round(
            lineage=lineage_of(view, bucket),
            snapshot=query.snapshot,
            time_ms=time_ms,
            changes=self._page(query, view, bucket) if self.base in readable else None,
            versioning=bucket.versioning,
            settings=(),
            revision=revision,
            description=description,
        )

    def _page(self, query: PageQuery, view: View, bucket: BucketRecord) -> Page:
        recipient = sealing_key(self.secret_key)

        def seal(key: str, record: ObjectRecord) -> Encryption:
            assert record.encryption is not None
            self.check_decryption(key, record)
            return self.keys.seal(record.encryption, recipient=recipient)

        return PageReader(view, bucket.bucket_id, query, seal).read()
