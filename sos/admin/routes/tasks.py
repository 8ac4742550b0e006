"""The routes that list and cancel the cluster's stepwise work."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated

from msgspec import Meta, Struct

from sos.admin.audit import Audit
from sos.admin.messages import JsonObject, Response, json_response
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call
from sos.base.admin_actions import Admin


class TaskId(Struct, frozen=True, forbid_unknown_fields=True):
    id: Annotated[str, Meta(max_length=100, description="The `id` of a listed task.")]


@ROUTES.route(
    "GET", "/tasks", body=JsonObject, needs=Admin.BUCKETS, audit=Audit("task.list", is_polled=True)
)
async def list_tasks(call: Call, _: JsonObject) -> Response:
    """Return the unfinished `tasks`: rollbacks, forks, mirror rounds, backfills and cleanups."""
    return json_response({"tasks": [asdict(row) for row in await call.stores.tasks.pending()]})


@ROUTES.route(
    "POST",
    "/tasks/cancel",
    body=TaskId,
    needs=Admin.BUCKETS,
    audit=Audit("task.cancel", arguments=("id",)),
)
async def cancel_task(call: Call, task: TaskId) -> Response:
    """Cancel a rollback or fork. It is listed as `cancelling` until its writes are reverted."""
    await call.stores.tasks.cancel(task.id)
    return json_response({"id": task.id})
