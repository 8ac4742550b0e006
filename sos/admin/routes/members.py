"""The routes that change the members of the cluster, and how many of them store each blob."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated, Literal

from msgspec import Meta, Struct

from sos.admin.audit import Audit
from sos.admin.authentication import AuthPolicy, Barrier, DirectoryAccess
from sos.admin.messages import JsonObject, Response, error_response, json_response
from sos.admin.routes.table import ROUTES, NoArguments
from sos.admin.routing import Call
from sos.base.admin_actions import Admin
from sos.catalog.schema.replicas.erasure import parse_scheme
from sos.catalog.schema.replicas.placement import AWAY_MAX_S
from sos.cluster.root_key_sync import DIRECTORY_SIGNER
from sos.host.platform import needs_supervisor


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
    if change.get("action") in ("add", "replace") and call.stores.is_single_process:
        return error_response(409, needs_supervisor("a cluster"))
    signer = call.caller.access_key or DIRECTORY_SIGNER
    requests = call.stores.member.membership.change_requests
    return json_response(await requests.ask(change, signer))


class NewReplicas(Struct, frozen=True, forbid_unknown_fields=True):
    replicas: Annotated[int | Literal["all"], Meta(description="A number from 1, or `all`.")]
    confirm: Annotated[bool, Meta(description="Required to lower the number.")] = False
    dry_run: Annotated[bool, Meta(description="Check and describe, but change nothing.")] = False

    def __post_init__(self) -> None:
        if self.replicas != "all" and self.replicas < 1:
            raise ValueError("replicas must be at least 1, or all")


class NewRepairDelay(Struct, frozen=True, forbid_unknown_fields=True):
    repair_after_s: Annotated[
        int, Meta(ge=1, le=AWAY_MAX_S, description="Seconds, from 1 to a year.")
    ]


class NewErasure(Struct, frozen=True, forbid_unknown_fields=True):
    erasure: Annotated[str, Meta(max_length=32, description="A scheme such as `4+2`, or `off`.")]
    confirm: Annotated[bool, Meta(description="Required if fewer failures are survived.")] = False
    dry_run: Annotated[bool, Meta(description="Check and describe, but change nothing.")] = False


class NewErasureAge(Struct, frozen=True, forbid_unknown_fields=True):
    erasure_after_s: Annotated[
        Annotated[int, Meta(ge=1, le=AWAY_MAX_S)] | None,
        Meta(description="Seconds, from 1 to a year, or null to encode on arrival."),
    ]


@ROUTES.route(
    "GET", "/cluster/settings", body=NoArguments, needs=Admin.CLUSTER, audit=Audit("cluster.show")
)
async def show_settings(call: Call, _: NoArguments) -> Response:
    """Return `replicas`, `erasure`, their delays, the `write_quorum` and the losses survived."""
    return json_response(asdict(await call.stores.replication.show()))


@ROUTES.route(
    "POST",
    "/cluster/replicas",
    body=NewReplicas,
    needs=Admin.CLUSTER,
    audit=Audit("cluster.set_replicas", arguments=("replicas", "confirm", "dry_run")),
)
async def set_replicas(call: Call, new: NewReplicas) -> Response:
    """Set the number of replicas, and return the settings. A number that cannot work gives 409."""
    settings = await call.stores.replication.set_replicas(
        None if new.replicas == "all" else new.replicas,
        may_lower=new.confirm,
        is_dry_run=new.dry_run,
    )
    return json_response(asdict(settings))


@ROUTES.route(
    "POST",
    "/cluster/repair-after",
    body=NewRepairDelay,
    needs=Admin.CLUSTER,
    audit=Audit("cluster.set_repair_after", arguments=("repair_after_s",)),
)
async def set_repair_delay(call: Call, new: NewRepairDelay) -> Response:
    """Set how long a node may be away before its replicas are restored elsewhere."""
    return json_response(asdict(await call.stores.replication.set_repair_delay(new.repair_after_s)))


@ROUTES.route(
    "POST",
    "/cluster/erasure",
    body=NewErasure,
    needs=Admin.CLUSTER,
    audit=Audit("cluster.set_erasure", arguments=NewErasure.__struct_fields__),
)
async def set_erasure(call: Call, new: NewErasure) -> Response:
    """Set the erasure scheme. A scheme that lacks members or space gives 409.

    The response has the settings `before` and `after`. `size_bytes` of existing blobs change their
    form, and then take `raw_after_bytes` in place of `raw_before_bytes`.
    """
    change = await call.stores.replication.set_erasure(
        parse_scheme(new.erasure), may_lower=new.confirm, is_dry_run=new.dry_run
    )
    return json_response(asdict(change))


@ROUTES.route(
    "POST",
    "/cluster/erasure-after",
    body=NewErasureAge,
    needs=Admin.CLUSTER,
    audit=Audit("cluster.set_erasure_after", arguments=("erasure_after_s",)),
)
async def set_erasure_age(call: Call, new: NewErasureAge) -> Response:
    """Set the age at which a blob is erasure-coded, and return the settings."""
    return json_response(asdict(await call.stores.replication.set_erasure_age(new.erasure_after_s)))


@ROUTES.route(
    "POST",
    "/cluster/raise-level",
    body=NoArguments,
    needs=Admin.CLUSTER,
    audit=Audit("cluster.raise_level"),
)
async def raise_level(call: Call, _: NoArguments) -> Response:
    """Activate this release's feature level for good, and return `level` and `previous`."""
    previous, level = await call.stores.replication.raise_level()
    return json_response({"level": level, "previous": previous})
