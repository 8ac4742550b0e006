"""The routes that list and cancel the cluster's stepwise work."""

from sos.admin.messages import JsonObject
from sos.admin.operations import tasks as ops
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call


@ROUTES.serves(ops.LIST_TASKS)
async def list_tasks(call: Call, _: JsonObject) -> ops.TaskList:
    """Return the unfinished `tasks`: rollbacks, forks, mirror rounds, backfills and cleanups."""
    return ops.TaskList(tasks=await call.stores.tasks.pending())


@ROUTES.serves(ops.CANCEL_TASK)
async def cancel_task(call: Call, task: ops.TaskId) -> ops.CancelledTask:
    """Cancel a rollback or fork. It is listed as `cancelling` until its writes are reverted."""
    await call.stores.tasks.cancel(task.id)
    return ops.CancelledTask(id=task.id)
