"""The routes that start a scrub and report its progress and findings."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta, Struct

from sos.admin.audit import Audit
from sos.admin.authentication import (
    AuthPolicy,
    Barrier,
)
from sos.admin.messages import JsonObject, Response, json_response
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call, PublicCall, Scheduling
from sos.base.admin_actions import Admin
from sos.base.validation import text_form

_DAMAGED_OBJECTS: Final = "damaged_objects"


class StartScrub(Struct, frozen=True):
    request: Annotated[
        Annotated[str, text_form("[0-9a-f]{1,64}", "1 to 64 hexadecimal digits")] | None,
        Meta(description="The id of a running scrub, to announce it to members that missed it."),
    ] = None


@ROUTES.public_get("/scrub", Scheduling.COALESCED)
async def scrub_progress(call: PublicCall) -> Response:
    """Report each member's scrub progress. Object names are available only from `/damaged`."""
    if (stores := call.backend.stores()) is None:
        return json_response({"nodes": [], "taken_out": []})
    rows = [
        {field: value for field, value in row.items() if field != _DAMAGED_OBJECTS}
        for row in stores.member.scrub_states()
    ]
    return json_response({"nodes": rows, "taken_out": stores.member.decommissioned()})


@ROUTES.route(
    "POST",
    "/scrub",
    body=StartScrub,
    needs=Admin.CLUSTER,
    audit=Audit("scrub.start", result=("request",)),
)
async def start_scrub(call: Call, scrub: StartScrub) -> Response:
    """Start a scrub on every reachable member, and return its id as `request`."""
    scrubs = call.stores.member.replication.scrubs
    return json_response({"request": scrubs.start_now(scrub.request)})


@ROUTES.route(
    "GET",
    "/damaged",
    body=JsonObject,
    needs=Admin.CLUSTER,
    audit=Audit("damaged.list"),
    auth=AuthPolicy(barrier=Barrier.BEST_EFFORT),
)
async def damaged_objects(call: Call, _: JsonObject) -> Response:
    """Return the damaged objects that each member has reported, by member name."""
    rows = call.stores.member.scrub_states()
    return json_response({row["name"]: row.get(_DAMAGED_OBJECTS, []) for row in rows})
