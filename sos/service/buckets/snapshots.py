"""Creates, lists, compares and deletes bucket snapshots, and runs rollbacks and forks."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from itertools import islice
from typing import Final

from msgspec import Struct

from sos.base.errors import NotAllowed, OutcomeUnknown, Unavailable
from sos.base.names.snapshot_names import alias_of
from sos.base.timing.clock import Clock, IdSource
from sos.catalog.rules.history import reads
from sos.catalog.rules.history.website_pin import served_snapshot
from sos.catalog.rules.task_state import find_task, running_tasks
from sos.catalog.schema.model import ANONYMOUS, AccessKeyId, BucketRecord, BucketSetting
from sos.catalog.schema.results import Done, Rejection, Result, TaskStarted
from sos.catalog.schema.snapshots import bucket_tasks, history
from sos.catalog.schema.snapshots.bucket_tasks import (
    AdvanceTask,
    BucketTask,
    SnapshotSchedule,
    TaskKind,
    TaskOptions,
)
from sos.catalog.schema.snapshots.history import BucketSnapshot
from sos.catalog.schema.tables import SCHEDULES
from sos.catalog.store.listing.list_past import Cursor, PastPage, list_past
from sos.catalog.store.reading.views import View
from sos.service.catalog_access import invocations
from sos.service.catalog_access.session import CatalogSession, SessionFactory
from sos.service.objects.bodies import BodyStore
from sos.service.objects.requests import Invocation

_FIRST_STEPS: Final = 3  # These finish a small task within its request. The leader does the rest.
_POLL_S: Final = 0.1


class BucketCall(Struct, frozen=True):
    """One client's call on a bucket."""

    session: CatalogSession
    access_key: AccessKeyId
    bucket: str
    invocation: Invocation | None

    async def read[T](self, query: Callable[[View, BucketRecord], T]) -> T | Rejection:
        def on_bucket(view: View) -> T | Rejection:
            if not self.session.lookups.is_valid_key(view, self.access_key):
                return Rejection.INVALID_ACCESS_KEY
            bucket = self.session.lookups.bucket(view, self.bucket)
            return Rejection.NO_SUCH_BUCKET if bucket is None else query(view, bucket)

        return await self.session.read(on_bucket)


class SnapshotPage(Struct, frozen=True):
    """Some snapshots, and the bucket's history settings. The next page follows ``last``."""

    snapshots: list[BucketSnapshot]
    last: BucketSnapshot | None
    bucket: BucketRecord
    schedule: SnapshotSchedule | None
    tasks: list[BucketTask]
    served: BucketSnapshot | None  # The website's pin.
    now_ms: int


class SnapshotService:
    """The operations on snapshots. A method returns a ``Rejection`` if the catalog refuses it."""

    def __init__(
        self, sessions: SessionFactory, bodies: BodyStore, clock: Clock, ids: IdSource
    ) -> None:
        self._sessions = sessions
        self._bodies = bodies
        self._clock = clock
        self._ids = ids

    async def list_page(
        self, call: BucketCall, *, holding: str, after: tuple[int, str], limit: int
    ) -> SnapshotPage | Rejection:
        """Examine ``limit`` snapshots. If ``holding`` is a key, return only those that hold it."""

        def query(view: View, bucket: BucketRecord) -> SnapshotPage:
            bucket_id = bucket.bucket_id
            following = reads.snapshots_of(view, bucket_id, *after)
            found = list(islice(following, limit))
            last = found[-1] if next(following, None) else None
            if holding:
                found = [
                    snapshot
                    for snapshot in found
                    if view.object_at(bucket_id, holding, snapshot.number)
                ]
            tasks = [task for task in running_tasks(view) if task.bucket_id == bucket_id]
            tasks = [task for task in tasks if task.kind is not TaskKind.MIRROR]
            schedule = view.get(SCHEDULES, bucket.name)
            served = served_snapshot(view, bucket)
            return SnapshotPage(found, last, bucket, schedule, tasks, served, self._clock.wall_ms())

        return await call.read(query)

    async def diff(
        self, call: BucketCall, old: str, new: str | None, *, prefix: str, cursor: bytes, limit: int
    ) -> reads.DiffPage | Rejection:
        """Compare two snapshots, or a snapshot with the current state."""

        def query(view: View, bucket: BucketRecord) -> reads.DiffPage | Rejection:
            first = reads.find_snapshot(view, bucket, old)
            second = None if new is None else reads.find_snapshot(view, bucket, new)
            if first is None or (second is None and new is not None):
                return Rejection.NO_SUCH_SNAPSHOT
            numbers = first.number, None if second is None else second.number
            return reads.diff(view, bucket, *numbers, prefix=prefix, cursor=cursor, limit=limit)

        return await call.read(query)

    async def list_past(
        self, call: BucketCall, prefix: str, scope: str, cursor: Cursor
    ) -> tuple[PastPage, int] | Rejection:
        """Return a page, and the length of the history window in seconds, or 0 without one."""

        def query(view: View, bucket: BucketRecord) -> tuple[PastPage, int]:
            keep_s = 0 if bucket.window is None else bucket.window.keep_s
            return list_past(view, bucket, prefix, scope, cursor), keep_s

        return await call.read(query)

    async def create(
        self, call: BucketCall, name: str, *, at_ms: int | None, ago_s: int | None
    ) -> BucketSnapshot | Rejection:
        """Create a snapshot of now, or of a time in the window. An empty name is generated."""
        now_ms = self._clock.wall_ms()
        name = name or self._new_name("snap")
        command = history.CreateSnapshot(
            access_key=call.access_key,
            bucket=call.bucket,
            name=name,
            now_ms=now_ms,
            at_ms=at_ms if ago_s is None else max(0, now_ms - ago_s * 1000),
        )
        attempt = self._attempt(call, "create", name, at_ms, ago_s)
        result = await call.session.propose(command, attempt)
        if isinstance(result, Rejection):
            return result
        alias = alias_of(call.bucket, name)
        with _after_commit():
            found = await call.session.read_unauthorized(lambda view: reads.find_alias(view, alias))
        return found or Rejection.NO_SUCH_SNAPSHOT

    async def delete(self, call: BucketCall, name: str) -> Result:
        command = history.DeleteSnapshot(access_key=call.access_key, bucket=call.bucket, name=name)
        return await call.session.propose(command, self._attempt(call, "delete", name))

    async def set_window(self, call: BucketCall, keep_s: int) -> Result:
        now_ms = self._clock.wall_ms()
        command = history.SetHistoryWindow(
            access_key=call.access_key, bucket=call.bucket, keep_s=keep_s, now_ms=now_ms
        )
        return await call.session.propose(command)

    async def set_schedule(self, call: BucketCall, every_s: int, keep: int) -> Result:
        command = bucket_tasks.SetSnapshotSchedule(
            access_key=call.access_key,
            bucket=call.bucket,
            every_s=every_s,
            keep=keep,
            now_ms=self._clock.wall_ms(),
        )
        return await call.session.propose(command)

    async def rollback(
        self,
        call: BucketCall,
        name: str,
        prefix: str,
        options: TaskOptions,
        confirm: Callable[[], Awaitable[None]],
    ) -> BucketTask | Rejection:
        """Start a rollback, and cancel it if ``confirm`` then raises NotAllowed.

        Clients can write until the start, so only then is it certain which objects return.
        """
        self._bodies.check_space()
        command = bucket_tasks.StartRollback(
            access_key=call.access_key,
            bucket=call.bucket,
            snapshot=name,
            undo_snapshot=self._new_name("undo"),
            now_ms=self._clock.wall_ms(),
            prefix=prefix,
            options=options,
        )
        started = await call.session.propose(command, self._attempt(call, "rollback", name, prefix))
        if isinstance(started, TaskStarted):
            task = await self._started_task(started.task_id)
            try:
                with _after_commit():
                    await confirm()
            except NotAllowed:
                if await self._revert(task):
                    raise
        return await self._take_first_steps(started, call.bucket)

    async def _revert(self, task: BucketTask) -> bool:
        """Cancel a rollback that this request has started, and return whether that was in time."""
        command = bucket_tasks.CancelTask(
            access_key=ANONYMOUS, bucket=task.bucket, task_id=task.task_id, is_operator=True
        )
        with _after_commit():
            if isinstance(await self._sessions.internal().propose(command), Rejection):
                return False
        await self._take_first_steps(TaskStarted(task_id=task.task_id), task.target)
        return True

    async def fork(
        self,
        call: BucketCall,
        target: str,
        name: str | None,
        settings: tuple[tuple[BucketSetting, bytes], ...],
        options: TaskOptions,
    ) -> BucketTask | Rejection:
        self._bodies.check_space()
        command = bucket_tasks.StartFork(
            access_key=call.access_key,
            bucket=call.bucket,
            target=target,
            now_ms=self._clock.wall_ms(),
            snapshot=name,
            settings=settings,
            options=options,
        )
        started = await call.session.propose(command, self._attempt(call, "fork", target, name))
        return await self._take_first_steps(started, target)

    async def cancel(self, call: BucketCall, task: BucketTask) -> BucketTask | Rejection:
        """Start to revert a rollback or fork."""
        result = await call.session.propose(
            bucket_tasks.CancelTask(
                access_key=call.access_key, bucket=call.bucket, task_id=task.task_id
            )
        )
        return result if isinstance(result, Rejection) else await self._started_task(task.task_id)

    async def find_task(self, call: BucketCall, task_id: int) -> BucketTask | Rejection | None:
        """Return a rollback or fork of the call's bucket."""

        def query(view: View, bucket: BucketRecord) -> BucketTask | None:
            task = find_task(view, task_id)
            return task if task is not None and task.bucket_id == bucket.bucket_id else None

        return await call.read(query)

    async def wait_for(self, task: BucketTask) -> BucketTask:
        """Return the final state of a task that this request has started."""
        while task.is_running:
            await asyncio.sleep(_POLL_S)
            task = await self._started_task(task.task_id)
        return task

    async def _take_first_steps(self, started: Result, target: str) -> BucketTask | Rejection:
        if isinstance(started, Rejection):
            return started
        assert isinstance(started, TaskStarted)
        with suppress(Unavailable, OutcomeUnknown):
            for _ in range(_FIRST_STEPS):
                step = AdvanceTask(target=target, now_ms=self._clock.wall_ms())
                if await self._sessions.internal().propose(step) != Done(existed=True):
                    break
        return await self._started_task(started.task_id)

    async def _started_task(self, task_id: int) -> BucketTask:
        with _after_commit():
            task = await self._sessions.internal().read(lambda view: find_task(view, task_id))
        if task is None:
            raise OutcomeUnknown("the outcome of the task is no longer recorded")
        return task

    def _attempt(self, call: BucketCall, *arguments: object) -> invocations.Attempt | None:
        now_ms = self._clock.wall_ms()
        return invocations.of_call(call.invocation, call.access_key, call.bucket, arguments, now_ms)

    def _new_name(self, kind: str) -> str:
        now = datetime.fromtimestamp(self._clock.wall_ms() // 1000, UTC)
        return f"{kind}-{now:%Y%m%d-%H%M%S}-{self._ids.random_bytes(3).hex()}"


@contextmanager
def _after_commit() -> Iterator[None]:
    """Report a failed read as an unknown outcome, because a 503 promises that nothing changed."""
    try:
        yield
    except Unavailable as error:
        raise OutcomeUnknown(str(error)) from error
