"""Operations that change the members of the cluster, and how many of them store each blob."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from sos.admin.messages import JsonObject
from sos.admin.operations.declaration import (
    Audit,
    AuthPolicy,
    Barrier,
    DirectoryAccess,
    NoArguments,
    Operation,
)
from sos.base.admin_actions import Admin
from sos.catalog.schema.replicas.placement import AWAY_MAX_S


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


CHANGE_MEMBERS = Operation(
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
SHOW_SETTINGS = Operation(
    "GET", "/cluster/settings", body=NoArguments, needs=Admin.CLUSTER, audit=Audit("cluster.show")
)
SET_REPLICAS = Operation(
    "POST",
    "/cluster/replicas",
    body=NewReplicas,
    needs=Admin.CLUSTER,
    audit=Audit("cluster.set_replicas", arguments=("replicas", "confirm", "dry_run")),
)
SET_REPAIR_DELAY = Operation(
    "POST",
    "/cluster/repair-after",
    body=NewRepairDelay,
    needs=Admin.CLUSTER,
    audit=Audit("cluster.set_repair_after", arguments=("repair_after_s",)),
)
SET_ERASURE = Operation(
    "POST",
    "/cluster/erasure",
    body=NewErasure,
    needs=Admin.CLUSTER,
    audit=Audit("cluster.set_erasure", arguments=NewErasure.__struct_fields__),
)
SET_ERASURE_AGE = Operation(
    "POST",
    "/cluster/erasure-after",
    body=NewErasureAge,
    needs=Admin.CLUSTER,
    audit=Audit("cluster.set_erasure_after", arguments=("erasure_after_s",)),
)
RAISE_LEVEL = Operation(
    "POST",
    "/cluster/raise-level",
    body=NoArguments,
    needs=Admin.CLUSTER,
    audit=Audit("cluster.raise_level"),
)
