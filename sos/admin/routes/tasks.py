"""The routes that list and cancel the cluster's stepwise work."""

from __future__ import annotations

from dataclasses import asdict

from sos.admin.messages import JsonObject, Response, json_response
from sos.admin.operations import tasks as ops
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call


@ROUTES.serves(ops.LIST_TASKS)
async def list_tasks(call: Call, _: JsonObject) -> Response:
    """Return the unfinished `tasks`: rollbacks, forks, mirror rounds, backfills and cleanups."""
    return json_response({"tasks": [asdict(row) for row in await call.stores.tasks.pending()]})


@ROUTES.serves(ops.CANCEL_TASK)
async def cancel_task(call: Call, task: ops.TaskId) -> Response:
    """Cancel a rollback or fork. It is listed as `cancelling` until its writes are reverted."""
    await call.stores.tasks.cancel(task.id)
    return json_response({"id": task.id})
