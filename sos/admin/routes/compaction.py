"""The routes that compact a member's catalog and report the progress."""

from __future__ import annotations

from dataclasses import asdict

from sos.admin.messages import JsonObject, Response, json_response
from sos.admin.operations import compaction as ops
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call


@ROUTES.serves(ops.COMPACTION_PROGRESS)
async def compaction_progress(call: Call, _: JsonObject) -> Response:
    """Return the `nodes`. A node's `requests` have ended once its `phase` is `idle`."""
    return json_response({"nodes": [asdict(row) for row in call.stores.compactions.rows()]})


@ROUTES.serves(ops.START_COMPACTION)
async def start_compaction(call: Call, start: ops.StartCompaction) -> Response:
    """Ask one member to compact its catalog as soon as no other member is compacting."""
    call.stores.compactions.start(start.name, start.request)
    return json_response({"request": start.request})
