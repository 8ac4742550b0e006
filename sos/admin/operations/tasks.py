"""Operations that list and cancel the cluster's stepwise work."""

from typing import Annotated

from msgspec import Meta, Struct

from sos.admin.messages import JsonObject
from sos.admin.operations.codes import Code
from sos.admin.operations.declaration import Audit, Operation
from sos.admin.operations.resources import Lookup, OnBuckets
from sos.base.names.admin_actions import Admin
from sos.status.status_types import Pending


class TaskId(Struct, frozen=True, forbid_unknown_fields=True):
    id: Annotated[str, Meta(max_length=100, description="The `id` of a listed task.")]


class TaskList(Struct, frozen=True):
    tasks: list[Pending]


class CancelledTask(Struct, frozen=True):
    id: str


LIST_TASKS = Operation(
    "GET",
    "/tasks",
    body=JsonObject,
    reply=TaskList,
    needs=Admin.BUCKETS,
    audit=Audit("task.list", is_polled=True),
)
CANCEL_TASK = Operation(
    "POST",
    "/tasks/cancel",
    body=TaskId,
    reply=CancelledTask,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.TASK, ("sos:ReadSnapshot", "s3:PutObject", "s3:DeleteObject")),
    audit=Audit("task.cancel", arguments=("id",)),
)
