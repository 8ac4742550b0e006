"""The routes that show and change how many replicas each blob has."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated, Literal

from msgspec import Meta, Struct

from sos.admin.audit import Audit
from sos.admin.messages import Response, json_response
from sos.admin.routes.table import ROUTES, NoArguments
from sos.admin.routing import Call
from sos.catalog.schema.placement import AWAY_MAX_S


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


@ROUTES.route("GET", "/cluster/settings", body=NoArguments, audit=Audit("cluster.show"))
async def show_settings(call: Call, _: NoArguments) -> Response:
    """Return `replicas`, `repair_after_s`, the `write_quorum` and the losses that they survive."""
    return json_response(asdict(await call.stores.replication.show()))


@ROUTES.route(
    "POST",
    "/cluster/replicas",
    body=NewReplicas,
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
    audit=Audit("cluster.set_repair_after", arguments=("repair_after_s",)),
)
async def set_repair_delay(call: Call, new: NewRepairDelay) -> Response:
    """Set how long a node may be away before its replicas are restored elsewhere."""
    return json_response(asdict(await call.stores.replication.set_repair_delay(new.repair_after_s)))
