"""Operations that change the members of the cluster, and how many of them store each blob."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from sos.admin.messages import JsonObject
from sos.admin.operations.codes import Code
from sos.admin.operations.declaration import (
    Audit,
    AuthPolicy,
    Barrier,
    DirectoryAccess,
    NoArguments,
    Operation,
)
from sos.base.names.admin_actions import Admin
from sos.shared.redundancy import AWAY_MAX_S
from sos.status.clock_types import DoubtedJump, DueCounts


class NewReplicas(Struct, frozen=True, forbid_unknown_fields=True):
    replicas: Annotated[int | Literal["all"], Meta(description="A number from 1, or `all`.")]
    confirm: Annotated[bool, Meta(description="Required to lower the number.")] = False
    dry_run: Annotated[bool, Meta(description="Check and describe, but change nothing.")] = False

    def check(self) -> None:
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


class Replication(Struct, frozen=True, kw_only=True):
    """The replication settings, and the losses that they survive on the current members."""

    replicas: int | Literal["all"]
    previous: int | Literal["all"]  # ``replicas`` before the request
    raises: bool = False  # whether the request adds replicas to existing blobs
    lowers: bool = False  # whether it deletes some
    repair_after_s: int
    members: int  # without those that are leaving
    voters: int
    zones: list[str]
    write_quorum: int
    survives_at_once: int  # lost nodes, from the moment that a write is acknowledged
    survives_when_replicated: int  # lost nodes, for a blob that has all its replicas
    survives_voters: int  # lost voters, for the catalog
    survives_zone: bool  # whether blobs and catalog survive the loss of any one zone
    erasure: str  # a scheme, or "off"
    erasure_after_s: int
    encodes_on_arrival: bool
    overhead: float  # the bytes on disk for each byte of a large blob, once it has settled
    survives_when_settled: int  # lost nodes, for such a blob
    survives_until_converted: int | None  # if blobs in an earlier scheme survive fewer
    survives: int  # lost nodes, for all blobs and the catalog


class ErasureChange(Struct, frozen=True, kw_only=True):
    """A change of the erasure scheme, and its effect on the blobs that exist."""

    before: Replication
    after: Replication
    lowers: bool  # whether large blobs survive fewer lost nodes, or no longer a lost zone
    raises_level: bool = False  # always false; the commands of 0.9.0 need the field
    size_bytes: int  # of the blobs that change their form
    raw_before_bytes: int
    raw_after_bytes: int
    is_upper_bound: bool  # the sizes include small blobs, because the large ones are not indexed
    obstacle: str = ""  # why no blob can be encoded now, if that is so


class MemberProgress(Struct, frozen=True):
    """How far a membership change has come."""

    state: str
    reason: str = ""
    step: str | None = None
    progress: dict[str, int] = {}
    eta_s: float | None = None
    needs_person: bool = False  # the change is blocked until an operator acts


class LevelChange(Struct, frozen=True):
    level: int
    previous: int


class ClockDecision(Struct, frozen=True, forbid_unknown_fields=True):
    confirm_downtime: Annotated[
        tuple[str, ...], Meta(description="The `id` of each doubted jump that was real downtime.")
    ] = ()
    dry_run: Annotated[bool, Meta(description="Count what would be due; change nothing.")] = False


class ClockAcceptance(Struct, frozen=True):
    moved_s: int  # How far the trusted time has moved. It is negative for a clock that was behind.
    jumps: list[DoubtedJump] = []  # Those that are still doubted, the oldest first.
    due: DueCounts | None = None  # In a dry run, what accepting the clock alone makes due.
    is_partial: bool = False  # The dry run did not count everything.


CHANGE_MEMBERS = Operation(
    "POST",
    "/member",
    # The membership code validates this body, because the leader also receives it from other nodes.
    body=JsonObject,
    reply=MemberProgress,
    errors=(Code.CONFLICT,),
    audit=Audit(
        "member.change",
        arguments=("action", "name", "address", "new", "role", "lost"),
        result=("state",),
        is_polled=True,
    ),
    # The operator must be able to remove a lost member even while the root key is revoked.
    auth=AuthPolicy(barrier=Barrier.ON_LEADER, directory=DirectoryAccess.IF_ROOT_REVOKED),
)
SHOW_SETTINGS = Operation(
    "GET",
    "/cluster/settings",
    body=NoArguments,
    reply=Replication,
    needs=Admin.CLUSTER,
    audit=Audit("cluster.show"),
)
SET_REPLICAS = Operation(
    "POST",
    "/cluster/replicas",
    body=NewReplicas,
    reply=Replication,
    errors=(Code.CONFLICT,),
    needs=Admin.CLUSTER,
    audit=Audit("cluster.set_replicas", arguments=("replicas", "confirm", "dry_run")),
)
SET_REPAIR_DELAY = Operation(
    "POST",
    "/cluster/repair-after",
    body=NewRepairDelay,
    reply=Replication,
    errors=(Code.CONFLICT,),
    needs=Admin.CLUSTER,
    audit=Audit("cluster.set_repair_after", arguments=("repair_after_s",)),
)
SET_ERASURE = Operation(
    "POST",
    "/cluster/erasure",
    body=NewErasure,
    reply=ErasureChange,
    errors=(Code.CONFLICT,),
    needs=Admin.CLUSTER,
    audit=Audit("cluster.set_erasure", arguments=NewErasure.__struct_fields__),
)
SET_ERASURE_AGE = Operation(
    "POST",
    "/cluster/erasure-after",
    body=NewErasureAge,
    reply=Replication,
    errors=(Code.CONFLICT,),
    needs=Admin.CLUSTER,
    audit=Audit("cluster.set_erasure_after", arguments=("erasure_after_s",)),
)
RAISE_LEVEL = Operation(
    "POST",
    "/cluster/raise-level",
    body=NoArguments,
    reply=LevelChange,
    errors=(Code.CONFLICT,),
    needs=Admin.CLUSTER,
    audit=Audit("cluster.raise_level"),
)
ACCEPT_CLOCK = Operation(
    "POST",
    "/cluster/accept-clock",
    body=ClockDecision,
    reply=ClockAcceptance,
    errors=(Code.CONFLICT,),
    audit=Audit(
        "cluster.accept_clock", arguments=("confirm_downtime", "dry_run"), result=("moved_s",)
    ),
)
