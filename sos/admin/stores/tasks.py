"""Lists the cluster's stepwise work, and cancels rollbacks and forks of any account."""

import re
from collections.abc import Callable

from sos.admin.stores.catalog import OperatorCatalog
from sos.base.errors import Conflict, NotFound
from sos.catalog.rules.task_state import find_task
from sos.catalog.schema.model import ANONYMOUS
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.snapshots.bucket_tasks import BucketTask, CancelTask, TaskKind
from sos.catalog.store.reading.views import View
from sos.cluster.local_member import LocalMember
from sos.status.status_types import Pending


def task_named(view: View, name: str) -> BucketTask | None:
    return find_task(view, int(name)) if re.fullmatch(r"[1-9][0-9]{0,18}", name) else None


class Tasks:
    """Methods raise Unavailable or OutcomeUnknown."""

    def __init__(self, member: LocalMember, *sources: Callable[[View], list[Pending]]) -> None:
        self._catalog = OperatorCatalog(member)
        self._sources = sources

    async def pending(self) -> list[Pending]:
        with await self._catalog.view() as view:
            return [task for source in self._sources for task in source(view)]

    async def cancel(self, name: str) -> None:
        """Start to revert the task with this id. Raises: NotFound, Conflict."""
        with await self._catalog.view() as view:
            task = task_named(view, name)
        if task is None:
            if any(task.id == name for task in await self.pending()):
                raise Conflict(f"{name} ends by itself: only a rollback or fork can be cancelled")
            raise NotFound(f"there is no task {name}: `sos task list` shows the tasks")
        if task.kind is TaskKind.MIRROR:
            raise Conflict(
                f"a mirror's round cannot be cancelled: `sos mirror pause {task.bucket}` "
                "prevents the next one"
            )
        if task.cancelled_at:
            return
        command = CancelTask(
            access_key=ANONYMOUS, bucket=task.bucket, task_id=task.task_id, is_operator=True
        )
        result = await self._catalog.propose(task.bucket, command) if task.is_running else None
        if result is Rejection.TASK_HAS_EVENTS:
            raise Conflict(
                "the rollback has recorded events for the bucket's change feed or webhooks: "
                f"let it finish, and then roll back to {task.undo_snapshot}"
            )
        if result is None or isinstance(result, Rejection):
            raise Conflict(f"the {task.kind.name.lower()} has already ended")
