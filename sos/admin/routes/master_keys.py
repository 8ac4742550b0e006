"""The route that rotates the master key. `/status` reports the progress."""

from __future__ import annotations

from sos.admin.audit import Audit
from sos.admin.messages import Response, json_response
from sos.admin.routes.table import ROUTES, NoArguments
from sos.admin.routing import Call


@ROUTES.route(
    "POST",
    "/master-key/rotate",
    body=NoArguments,
    audit=Audit("master_key.rotate", result=("changed",)),
)
async def rotate_master_key(call: Call, _: NoArguments) -> Response:
    """Begin to rewrap with this node's newest unused master key.

    `changed` is false if it has none. `master_key` in `/status` shows the progress.
    """
    return json_response({"changed": await call.stores.master_key.rotate()})
