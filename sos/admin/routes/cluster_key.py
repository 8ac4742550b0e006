"""The route that rotates the cluster key."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from sos.admin.audit import Audit
from sos.admin.messages import Response, json_response
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call
from sos.admin.signing import unseal_secret
from sos.config.cluster_key import check_new_key


class NewClusterKey(Struct, frozen=True, forbid_unknown_fields=True):
    sealed_key: Annotated[str, Meta(description="The new key, sealed with the root secret key.")]


@ROUTES.route(
    "POST",
    "/cluster/rotate-key",
    body=NewClusterKey,
    audit=Audit("cluster.rotate-key", result=("state",), is_polled=True),
)
async def rotate_cluster_key(call: Call, new: NewClusterKey) -> Response:
    """Begin a rotation of the cluster key, or report its progress.

    Repeat the request while `state` is `working`; the final state is `done`. `phase` is `trust`,
    `use` or `done`, and `waiting_for` names the members that have not completed it. A cluster that
    cannot begin a rotation gives 409.
    """
    key = unseal_secret(call.stores.keys.root_key().secret_key, new.sealed_key)
    if key is None:
        raise ValueError("sealed_key was not sealed with the root secret key")
    phase, waiting_for = await call.stores.member.consensus.node_tls.rotate_key(check_new_key(key))
    state = "done" if phase == "done" and not waiting_for else "working"
    return json_response({"state": state, "phase": phase, "waiting_for": waiting_for})
