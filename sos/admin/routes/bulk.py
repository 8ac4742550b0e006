"""The route that opens a session of the bulk channel (``sos.admin.bulk``)."""

from __future__ import annotations

from sos.admin.audit import Audit
from sos.admin.bulk.frames import PROTOCOL, SESSION_PATH
from sos.admin.messages import Response, json_response
from sos.admin.routes.table import ROUTES, NoArguments
from sos.admin.routing import Call


@ROUTES.route("POST", SESSION_PATH, body=NoArguments, audit=Audit("bulk.session"))
async def open_session(call: Call, _: NoArguments) -> Response:
    """Return the `protocol` of the bulk channel, or switch to it if `Upgrade` names it."""
    return json_response({"protocol": PROTOCOL})
