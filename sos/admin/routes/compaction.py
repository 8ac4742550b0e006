"""The routes that compact a member's catalog and report the progress."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated, Final

from msgspec import Struct

from sos.admin.audit import Audit
from sos.admin.authentication import AuthPolicy, Barrier
from sos.admin.messages import JsonObject, Response, json_response
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call
from sos.base.admin_actions import Admin
from sos.base.validation import text_form

# A compacting node applies no entries, so it may be unable to pass a read barrier.
_WHILE_COMPACTING: Final = AuthPolicy(barrier=Barrier.BEST_EFFORT)


class StartCompaction(Struct, frozen=True, forbid_unknown_fields=True):
    name: Annotated[
        str,
        text_form(
            "[a-z0-9-]{1,32}",
            "1 to 32 lowercase letters, digits or hyphens",
            description="The member's name.",
        ),
    ]
    request: Annotated[
        str,
        text_form(
            "[0-9a-f]{1,64}",
            "1 to 64 hexadecimal digits",
            description="A random hexadecimal id. Repeating a request has no effect.",
        ),
    ]


@ROUTES.route(
    "GET",
    "/compaction",
    body=JsonObject,
    needs=Admin.CLUSTER,
    audit=Audit("compaction.status", is_polled=True),
    auth=_WHILE_COMPACTING,
)
async def compaction_progress(call: Call, _: JsonObject) -> Response:
    """Return the `nodes`. A node's `requests` have ended once its `phase` is `idle`."""
    return json_response({"nodes": [asdict(row) for row in call.stores.compactions.rows()]})


@ROUTES.route(
    "POST",
    "/compaction",
    body=StartCompaction,
    needs=Admin.CLUSTER,
    audit=Audit("compaction.start", arguments=("name", "request")),
)
async def start_compaction(call: Call, start: StartCompaction) -> Response:
    """Ask one member to compact its catalog as soon as no other member is compacting."""
    call.stores.compactions.start(start.name, start.request)
    return json_response({"request": start.request})
