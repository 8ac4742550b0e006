"""The route that changes the membership of the cluster."""

from __future__ import annotations

from sos.admin.audit import Audit
from sos.admin.authentication import AuthPolicy, Barrier, DirectoryAccess
from sos.admin.messages import JsonObject, Response, json_response
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call
from sos.cluster.root_key_sync import DIRECTORY_SIGNER


@ROUTES.route(
    "POST",
    "/member",
    # The membership code validates this body, because the leader also receives it from other nodes.
    body=JsonObject,
    audit=Audit(
        "member.change",
        arguments=("action", "name", "address", "new", "role", "lost"),
        result=("state",),
        is_polled=True,
    ),
    # A lost member of an older release blocks the rotation of a revoked root key. Removing that
    # member must therefore be possible without a valid root key.
    auth=AuthPolicy(barrier=Barrier.ON_LEADER, directory=DirectoryAccess.IF_ROOT_REVOKED),
)
async def change_members(call: Call, change: JsonObject) -> Response:
    """Start a membership change, or report its progress.

    Repeat the request while the `state` of the response is `working` or `unknown`. The final states
    are `done`, `already` and `refused`. The body has these fields:

    - `action`: `add`, `remove`, `replace`, `move`, `promote` or `demote`.
    - `name`: the node that the action applies to.
    - `new`: for `replace`, the name of the new node.
    - `address`: the node address of the new or moved node.
    - `role`: for `add`, `voter` or `storage` (default: the node's `--role`).
    - `lost`: how many blobs may be lost because only the removed member stored them (default 0).
    """
    signer = call.caller.access_key or DIRECTORY_SIGNER
    requests = call.stores.member.membership.change_requests
    return json_response(await requests.ask(change, signer))
