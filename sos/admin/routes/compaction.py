"""The routes that compact a member's catalog and report the progress."""

from sos.admin.messages import JsonObject
from sos.admin.operations import compaction as ops
from sos.admin.operations.declaration import Started
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call


@ROUTES.serves(ops.COMPACTION_PROGRESS)
async def compaction_progress(call: Call, _: JsonObject) -> ops.CompactionList:
    """Return the `nodes`. A node's `requests` have ended once its `phase` is `idle`."""
    return ops.CompactionList(nodes=call.stores.compactions.rows())


@ROUTES.serves(ops.START_COMPACTION)
async def start_compaction(call: Call, start: ops.StartCompaction) -> Started:
    """Ask one member to compact its catalog as soon as no other member is compacting."""
    call.stores.compactions.start(start.name, start.request)
    return Started(request=start.request)
