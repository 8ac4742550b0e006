"""The route that `sos trace` polls."""

from __future__ import annotations

import msgspec
from msgspec.structs import asdict

from sos.admin.audit import Audit
from sos.admin.authentication import AuthPolicy, Barrier
from sos.admin.messages import Response
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call
from sos.base.admin_actions import Admin
from sos.base.node_id import name_of
from sos.base.trace import Poll


class StrictPoll(Poll, frozen=True, forbid_unknown_fields=True):
    """A poll from a client, in which a misspelled filter is an error."""


@ROUTES.route(
    "POST",
    "/trace",
    body=StrictPoll,
    needs=Admin.CLUSTER,
    audit=Audit(
        "trace",
        arguments=("trace", "bucket", "key", "prefix", "stop"),
        is_polled=True,
        poller="trace",
    ),
    auth=AuthPolicy(barrier=Barrier.BEST_EFFORT),  # A trace is most useful during an outage.
)
async def poll_trace(call: Call, poll: StrictPoll) -> Response:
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
