"""The routes that start a scrub and report its progress and findings."""

from typing import Final

from sos.admin.messages import JsonObject, Response, json_response
from sos.admin.operations import scrub as ops
from sos.admin.operations.declaration import Started
from sos.admin.operations.public import SCRUB_PATH
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call, PublicCall, Scheduling

_DAMAGED_OBJECTS: Final = "damaged_objects"


@ROUTES.public_get(SCRUB_PATH, Scheduling.COALESCED)
async def scrub_progress(call: PublicCall) -> Response:
    """Report each member's scrub progress. Object names are available only from `/damaged`."""
    if (stores := call.backend.stores()) is None:
        return json_response({"nodes": [], "taken_out": []})
    rows = [
        {field: value for field, value in row.items() if field != _DAMAGED_OBJECTS}
        for row in stores.member.scrub_states()
    ]
    return json_response({"nodes": rows, "taken_out": stores.member.decommissioned()})


@ROUTES.serves(ops.START_SCRUB)
async def start_scrub(call: Call, scrub: ops.StartScrub) -> Started:
    """Start a scrub on every reachable member, and return its id as `request`."""
    scrubs = call.stores.member.replication.scrubs
    return Started(request=scrubs.start_now(scrub.request))


@ROUTES.serves(ops.DAMAGED_OBJECTS)
async def damaged_objects(call: Call, _: JsonObject) -> dict[str, list[str]]:
    """Return the damaged objects that each member has reported, by member name."""
    rows = call.stores.member.scrub_states()
    return {row["name"]: row.get(_DAMAGED_OBJECTS, []) for row in rows}
