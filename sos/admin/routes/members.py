"""The routes that change the members of the cluster, and how many of them store each blob."""

from sos.admin.messages import JsonObject, Response, error_response, json_response
from sos.admin.operations import members as ops
from sos.admin.operations.declaration import NoArguments
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call
from sos.admin.stores.clock import accept_clock
from sos.cluster.root_key_sync import DIRECTORY_SIGNER
from sos.host.platform import needs_supervisor
from sos.shared.redundancy import parse_scheme


@ROUTES.serves(ops.CHANGE_MEMBERS)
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


@ROUTES.serves(ops.SHOW_SETTINGS)
async def show_settings(call: Call, _: NoArguments) -> ops.Replication:
    """Return `replicas`, `erasure`, their delays, the `write_quorum` and the losses survived."""
    return await call.stores.replication.show()


@ROUTES.serves(ops.SET_REPLICAS)
async def set_replicas(call: Call, new: ops.NewReplicas) -> ops.Replication:
    """Set the number of replicas, and return the settings. A number that cannot work gives 409."""
    return await call.stores.replication.set_replicas(
        None if new.replicas == "all" else new.replicas,
        may_lower=new.confirm,
        is_dry_run=new.dry_run,
    )


@ROUTES.serves(ops.SET_REPAIR_DELAY)
async def set_repair_delay(call: Call, new: ops.NewRepairDelay) -> ops.Replication:
    """Set how long a node may be away before its replicas are restored elsewhere."""
    return await call.stores.replication.set_repair_delay(new.repair_after_s)


@ROUTES.serves(ops.SET_ERASURE)
async def set_erasure(call: Call, new: ops.NewErasure) -> ops.ErasureChange:
    """Set the erasure scheme. A scheme that lacks members or space gives 409.

    The response has the settings `before` and `after`. `size_bytes` of existing blobs change their
    form, and then take `raw_after_bytes` in place of `raw_before_bytes`.
    """
    return await call.stores.replication.set_erasure(
        parse_scheme(new.erasure), may_lower=new.confirm, is_dry_run=new.dry_run
    )


@ROUTES.serves(ops.SET_ERASURE_AGE)
async def set_erasure_age(call: Call, new: ops.NewErasureAge) -> ops.Replication:
    """Set the age at which a blob is erasure-coded, and return the settings."""
    return await call.stores.replication.set_erasure_age(new.erasure_after_s)


@ROUTES.serves(ops.RAISE_LEVEL)
async def raise_level(call: Call, _: NoArguments) -> ops.LevelChange:
    """Activate this release's feature level for good, and return `level` and `previous`."""
    previous, level = await call.stores.replication.raise_level()
    await call.stores.aws_mode.record()  # The operator may change the mode right afterwards.
    return ops.LevelChange(level=level, previous=previous)


@ROUTES.serves(ops.ACCEPT_CLOCK)
async def accept_the_clock(call: Call, decision: ops.ClockDecision) -> ops.ClockAcceptance:
    """Set the trusted time to the members' clocks. `moved_s` is 0 if they agreed already.

    `jumps` lists the forward jumps that are still [doubted](../operating/clocks.md).
    """
    return await accept_clock(call.stores.member, decision)
