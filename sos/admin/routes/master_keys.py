"""The route that rotates the master key. `/status` reports the progress."""

from __future__ import annotations

from msgspec import Struct

from sos.admin.audit import Audit
from sos.admin.messages import Response, json_response
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call, NotInCluster


class Rotation(Struct, frozen=True, forbid_unknown_fields=True):
    pass


@ROUTES.route(
    "POST",
    "/master-key/rotate",
    body=Rotation,
    audit=Audit("master_key.rotate", result=("changed",)),
)
async def rotate_master_key(call: Call, _: Rotation) -> Response:
    """Begin to rewrap with this node's newest unused master key.

    `changed` is false if it has none. `master_key` in `/status` shows the progress.
    """
    changed = await call.backend.rotate_master_key()
    if changed is None:
        raise NotInCluster
    return json_response({"changed": changed})
