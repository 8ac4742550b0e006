"""The route that `sos trace` polls."""

import msgspec
from msgspec.structs import asdict

from sos.admin.messages import Response
from sos.admin.operations import trace as ops
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call
from sos.base.names.node_id import name_of


@ROUTES.serves(ops.POLL_TRACE)
async def poll_trace(call: Call, poll: ops.StrictPoll) -> Response:
    """Start or continue a trace, which ends 20 seconds after its last poll.

    `members` maps each name to null, or to the reason why the member cannot be traced. Each of the
    `batches` has the new `requests` of one gateway. Its `matched` counts all requests of its
    `recording`, including dropped ones. A ninth trace gives 409.
    """
    obstacles, batches = await call.stores.member.traces.poll(poll)
    rows = [
        {**asdict(batch), "node": name_of(node), "requests": msgspec.Raw(batch.requests)}
        for node, batch in batches
    ]
    body = msgspec.json.encode({"members": obstacles, "batches": rows})
    return Response(status=200, body=body, content_type="application/json")
