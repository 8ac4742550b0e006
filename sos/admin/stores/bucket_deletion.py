"""Deletes a bucket, if asked with everything in it, in steps of bounded size."""

from collections.abc import Callable
from copy import replace
from typing import Final

from sos.admin.operations.buckets import DeletionPosition, DeletionProgress
from sos.admin.stores.catalog import OperatorCatalog, signer_for
from sos.base.errors import Conflict, QueueFull, Unavailable
from sos.base.limits import UPLOADS_AT_ONCE_MAX
from sos.base.text.times import format_time
from sos.base.timing.batch_size import batch_sizes
from sos.base.timing.clock import Clock
from sos.catalog.rules.history.leased_snapshots import has_own_history, leases_of
from sos.catalog.rules.history.reads import snapshots_of
from sos.catalog.rules.history.website_pin import website_of
from sos.catalog.rules.objects.versions import has_lock
from sos.catalog.rules.task_state import pinned_snapshots
from sos.catalog.rules.trusted_time import enforced_lock
from sos.catalog.schema.buckets.object_lock import is_locked
from sos.catalog.schema.buckets.website import SetWebsite
from sos.catalog.schema.commands import Command, DeleteBucket, DeleteEntry, DeleteObjects
from sos.catalog.schema.mirroring.mirror_leases import EndMirrorLeases
from sos.catalog.schema.model import BucketRecord, ObjectLock, VersionNumber
from sos.catalog.schema.results import DeletedMany, Rejection, VersionPosition
from sos.catalog.schema.snapshots.bucket_tasks import SetSnapshotSchedule
from sos.catalog.schema.snapshots.history import DeleteSnapshot, SetHistoryWindow
from sos.catalog.schema.tables import SCHEDULES
from sos.catalog.store.reading.views import View
from sos.cluster.time.trusted_clock import TrustedClock
from sos.service.feed.waiting_events import keeping_events

_STEP_VERSIONS: Final = 200  # the most that are read or deleted between two yields to Raft
_REQUEST_STEPS: Final = 5


class BucketDeletion:
    """Deletes buckets. The client holds the position, so any node can take the next step.

    A bucket with object lock is first searched for a locked version, so that a refusal normally
    comes before anything is deleted. Apply checks each lock again, and no delete bypasses one.
    """

    def __init__(self, catalog: OperatorCatalog, clock: Clock, trusted_clock: TrustedClock) -> None:
        self._catalog = catalog
        self._clock = clock
        self._trusted_clock = trusted_clock
        self._batch_size = batch_sizes(clock, _STEP_VERSIONS)

    async def advance(
        self, name: str, *, force: bool, position: DeletionPosition | None
    ) -> DeletionProgress:
        """Take the next few steps. Raises: NotFound, Conflict, Unavailable, OutcomeUnknown."""
        for _ in range(_REQUEST_STEPS):
            async with self._catalog.bucket(name) as (view, bucket):
                position = position or DeletionPosition(bucket_id=str(bucket.bucket_id))
                if position.bucket_id != str(bucket.bucket_id):
                    raise Conflict(f"{name} was deleted and created again: the new bucket is kept")
                left = bucket.object_count + bucket.version_count
                level = view.level()
                if bucket.is_mirror:
                    raise Conflict(f"{name} is a mirror: run `sos mirror delete {name}` first")
                if pinned_snapshots(view, bucket):
                    raise Conflict(
                        f"a rollback or fork of {name} is running: try again when "
                        f"`sos snapshot list {name}` no longer shows it, or use `sos task cancel`"
                    )
                if (left or has_own_history(view, bucket)) and not force:
                    raise Conflict(f"{name} holds {_contents(bucket)}: --force also deletes them")
                if left and has_lock(bucket) and not position.is_checked:
                    position = self._check_locks(view, bucket, position)
                    continue
                command = self._history_step(view, bucket) if force else None
                if command is None:
                    command = self._next_batch(view, bucket) if left else _last_step(view, bucket)
            if isinstance(command, DeleteObjects):
                position = await self._delete_batch(command, position)
            elif not isinstance(command, DeleteBucket):
                # If it is rejected, the loop retries it.
                await self._catalog.propose(name, command)
            else:
                try:
                    command = await keeping_events(command, level, self._read)
                except QueueFull:
                    break  # The client asks again.
                # A rejection means that the bucket has changed meanwhile.
                if not isinstance(await self._catalog.propose(name, command), Rejection):
                    return DeletionProgress(name=name, state="deleted", position=position, left=0)
        assert position is not None
        is_checking = left > 0 and has_lock(bucket) and not position.is_checked
        return DeletionProgress(
            name=name, state="checking" if is_checking else "deleting", position=position, left=left
        )

    async def _read[T](self, query: Callable[[View], T]) -> T:
        with await self._catalog.view() as view:
            return query(view)

    def _check_locks(
        self, view: View, bucket: BucketRecord, position: DeletionPosition
    ) -> DeletionPosition:
        """Check the next page of versions. Raises: Conflict, if a version is locked."""
        after = None
        if position.key:
            version = VersionNumber(int(position.version))
            after = VersionPosition(key=position.key, version=version, order=int(position.order))
        page = view.list_versions(bucket.bucket_id, after=after, limit=_STEP_VERSIONS)
        now_ms = self._now_ms(bucket)
        for entry in page.versions:
            record = view.version(bucket.bucket_id, entry.key, entry.version)
            lock = None if record is None else enforced_lock(view, record)
            if record is not None and lock is not None and is_locked(lock, now_ms, bypasses=False):
                raise Conflict(
                    f"nothing was deleted: {bucket.name} keeps its {_contents(bucket)}, because "
                    f"at least one version is locked: {_describe(lock)} on {entry.key!r}"
                    f"{self._clock_note(record.lock)}"
                )
        checked = position.checked + len(page.versions)
        if not page.truncated or page.last is None:
            return replace(position, checked=checked, is_checked=True)
        last = page.last
        return replace(
            position,
            checked=checked,
            key=last.key,
            version=str(last.version or 0),
            order=str(last.order),
        )

    def _history_step(self, view: View, bucket: BucketRecord) -> Command | None:
        """Return the next command that discards the bucket's history, or None if none is left.

        This precedes the deletion of the objects, which snapshots and history would otherwise
        retain.
        """
        signer = signer_for(view, bucket.owner)
        name = bucket.name
        epoch = bucket.access_epoch
        now_ms = self._clock.wall_ms()
        # End the leases first, or the mirrors would copy the deletions and become empty too.
        if leases_of(view, bucket).leases:
            return EndMirrorLeases(bucket=name, now_ms=now_ms, revokes=True)
        if website_of(view, bucket) is not None:  # A website may pin a snapshot.
            return SetWebsite(access_key=signer, bucket=name, website=None, access_epoch=epoch)
        if view.get(SCHEDULES, name) is not None:
            return SetSnapshotSchedule(
                access_key=signer, bucket=name, every_s=0, keep=0, now_ms=now_ms, access_epoch=epoch
            )
        if bucket.window is not None:
            return SetHistoryWindow(
                access_key=signer, bucket=name, keep_s=0, now_ms=now_ms, access_epoch=epoch
            )
        if (oldest := next(snapshots_of(view, bucket.bucket_id), None)) is None:
            return None
        return DeleteSnapshot(access_key=signer, bucket=name, name=oldest.name, access_epoch=epoch)

    def _next_batch(self, view: View, bucket: BucketRecord) -> DeleteObjects:
        page = view.list_versions(bucket.bucket_id, limit=self._batch_size(bucket.name).keys)
        return DeleteObjects(
            access_key=signer_for(view, bucket.owner),
            bucket=bucket.name,
            entries=tuple(DeleteEntry(key=row.key, version=row.version) for row in page.versions),
            modified_ms=self._now_ms(bucket),
            access_epoch=bucket.access_epoch,
        )

    async def _delete_batch(
        self, command: DeleteObjects, position: DeletionPosition
    ) -> DeletionPosition:
        """Commit one batch. Raises: Conflict, if a version was locked after the check."""
        began_s = self._clock.monotonic()
        result = await self._catalog.propose(command.bucket, command)
        if not isinstance(result, DeletedMany):
            return position  # The access settings changed. The next step reads them again.
        self._batch_size(command.bucket).note(len(command.entries), began_s)
        deleted = position.deleted + sum(
            not isinstance(outcome, Rejection) for outcome in result.outcomes
        )
        if Rejection.OBJECT_LOCKED in result.outcomes:
            key = command.entries[result.outcomes.index(Rejection.OBJECT_LOCKED)].key
            async with self._catalog.bucket(command.bucket) as (_, bucket):
                raise Conflict(
                    f"stopped after deleting {deleted:,} versions: {bucket.name} keeps "
                    f"{_contents(bucket)}, because a version was locked meanwhile: {key!r}"
                )
        return replace(position, deleted=deleted, is_checked=True)

    def _clock_note(self, lock: ObjectLock | None) -> str:
        """Explain a lock that has expired by the local clock, but not by the trusted time."""
        if is_locked(lock, self._clock.wall_ms(), bypasses=False):
            return ""
        return (
            "; the store's trusted time has not reached that date: see `sos cluster accept-clock`"
        )

    def _now_ms(self, bucket: BucketRecord) -> int:
        """Return the time that locks are compared with. Raises: Unavailable.

        It is the earlier of the local and the trusted time, so a fast clock cannot end a retention.
        """
        time = self._trusted_clock.update()
        if time is None and has_lock(bucket):
            raise Unavailable("the clocks of a majority are not known yet: try again")
        now_ms = self._clock.wall_ms()
        return now_ms if time is None else min(now_ms, time.earlier_ms)


def _last_step(view: View, bucket: BucketRecord) -> DeleteBucket:
    return DeleteBucket(
        access_key=signer_for(view, bucket.owner),
        bucket=bucket.name,
        access_epoch=bucket.access_epoch,
        abandons_uploads=bucket.upload_count > UPLOADS_AT_ONCE_MAX,
    )


def _contents(bucket: BucketRecord) -> str:
    parts = [f"{bucket.object_count:,} object(s)"]
    if bucket.version_count:
        parts.append(f"{bucket.version_count:,} old version(s) or delete marker(s)")
    if bucket.history is not None and bucket.history.snapshot_count:
        parts.append(f"{bucket.history.snapshot_count:,} snapshot(s)")
    if bucket.window is not None:
        parts.append("a history of past states")
    return " and ".join(parts)


def _describe(lock: ObjectLock) -> str:
    if lock.legal_hold or lock.mode is None:
        return "legal hold"
    return f"{lock.mode.name} retention until {format_time(lock.until_ms)}"
