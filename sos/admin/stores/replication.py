"""Shows, checks and changes the number of replicas and the repair delay, for `sos cluster`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Literal

from sos.admin.stores.catalog import OperatorCatalog
from sos.base.errors import Conflict, Unavailable
from sos.base.features import LEVEL
from sos.base.values import value
from sos.catalog.rules.placement import placement_policy
from sos.catalog.schema.commands import RaiseLevel
from sos.catalog.schema.model import Member, NodeId
from sos.catalog.schema.replicas.placement import (
    PlacementPolicy,
    SetAwayTime,
    SetReplicas,
    write_quorum,
)
from sos.catalog.schema.results import Rejection
from sos.catalog.store.views import View
from sos.cluster.health.capacity_types import StorageReport
from sos.cluster.local_member import LocalMember
from sos.cluster.reporting.status import leader_rows
from sos.cluster.schedulers.capacities import changed_capacities


@value()
class Replication:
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


class ReplicationSettings:
    """The replication settings. Methods raise Unavailable or OutcomeUnknown."""

    def __init__(self, member: LocalMember) -> None:
        self._member = member
        self._catalog = OperatorCatalog(member)

    async def show(self) -> Replication:
        """Return the current settings."""
        with await self._catalog.view() as view:
            return self._describe(placement_policy(view), view.members())

    async def set_replicas(
        self, replicas: int | None, *, may_lower: bool, is_dry_run: bool
    ) -> Replication:
        """Set the number of replicas. None means every member. Raises: Conflict."""
        with await self._catalog.view() as view:
            policy, members = placement_policy(view), view.members()
            staying = [member for member in members if not member.leaving]
            before, after = policy.replicas or len(staying), replicas or len(staying)
            if replicas != policy.replicas and after > len(staying):
                raise _too_few_members(after, len(staying))
            if after > before:
                self._check_room(view, staying, after)
        is_lower = after < min(before, len(staying))
        if is_lower and not (may_lower or is_dry_run):
            raise Conflict(
                f"this lowers the number of replicas from {before} to {after}, which deletes "
                "replicas: set `confirm` to do it"
            )
        if replicas != policy.replicas and not is_dry_run:
            nodes = changed_capacities(policy, members, self._storage().get)
            command = SetReplicas(replicas=replicas, nodes=nodes)
            if await self._catalog.propose("the replicas", command) is Rejection.MEMBERS_TOO_FEW:
                raise Conflict("a member began to leave during the request: try again")
            # Apply the entry here too, so that the next status does not show the old counts.
            with suppress(Unavailable), await self._catalog.view():
                pass
        described = self._describe(replace(policy, replicas=replicas), members)
        return replace(
            described, previous=policy.replicas or "all", lowers=is_lower, raises=after > before
        )

    async def set_repair_delay(self, delay_s: int) -> Replication:
        """Set how long a member may be away before its replicas are restored."""
        current = await self.show()
        if delay_s != current.repair_after_s:
            await self._catalog.propose("the repair delay", SetAwayTime(away_s=delay_s))
        return replace(current, repair_after_s=delay_s)

    async def raise_level(self) -> tuple[int, int]:
        """Activate this release's feature level, and return the levels before and after."""
        with await self._catalog.view() as view:
            before = view.level()
        if before < LEVEL:
            await self._catalog.propose("the feature level", RaiseLevel(level=LEVEL))
        with await self._catalog.view() as view:
            return before, view.level()

    def _check_room(self, view: View, staying: Sequence[Member], replicas: int) -> None:
        """Raise Conflict unless ``replicas`` of all blobs fit, with at most one on each member."""
        blob_bytes = view.counters().blob_bytes
        rows = leader_rows(self._member) or ()
        held = {row.node: row.replica_bytes for row in rows if row.replica_bytes is not None}
        # Until the leader has counted, assume that the replicas are spread evenly.
        share_bytes = blob_bytes * (placement_policy(view).replicas or len(staying)) // len(staying)
        storage = self._storage()
        reports = {member: storage.get(member.node) for member in staying}
        usable_bytes = sum(
            min(
                held.get(member.node, share_bytes) + (0 if report is None else report.room_bytes),
                blob_bytes,
            )
            for member, report in reports.items()
        )
        if usable_bytes >= replicas * blob_bytes:
            return
        silent = ", ".join(member.name for member, report in reports.items() if report is None)
        raise Conflict(
            f"{replicas} replicas of {_size(blob_bytes)} do not fit: the members lack "
            f"{_size(replicas * blob_bytes - usable_bytes)}. "
            + (
                f"The free space of {silent} is unknown: start or remove what is down"
                if silent
                else "Add a node or a disk, or delete objects"
            )
        )

    def _describe(self, policy: PlacementPolicy, members: Sequence[Member]) -> Replication:
        staying = [member for member in members if not member.leaving]
        copies = min(policy.replicas or len(staying), len(staying))
        quorum = write_quorum(members, policy.replicas)
        reported = {node: report.zone for node, report in self._storage().items()}
        zones = {one: reported.get(one.node, policy.node(one.name).zone) for one in members}
        voters = Counter(zone or one.node for one, zone in zones.items() if one.is_voter)
        voter_losses = (voters.total() - 1) // 2
        has_zones = any(zones.values()) and len({zones[one] or one.node for one in staying}) > 1
        return Replication(
            replicas=policy.replicas or "all",
            previous=policy.replicas or "all",
            repair_after_s=policy.away_s,
            members=len(staying),
            voters=voters.total(),
            zones=sorted({zone for zone in zones.values() if zone}),
            write_quorum=quorum,
            survives_at_once=quorum - 1,
            survives_when_replicated=copies - 1,
            survives_voters=voter_losses,
            survives_zone=has_zones and copies > 1 and max(voters.values()) <= voter_losses,
        )

    def _storage(self) -> dict[NodeId, StorageReport]:
        """Return the zone and the space of each member that reports to the leader."""
        rows = leader_rows(self._member) or ()
        return {NodeId(row.node): row.storage for row in rows if row.storage is not None}


def _too_few_members(replicas: int, count: int) -> Conflict:
    return Conflict(
        f"{replicas} replicas need {replicas} members that are not leaving, and the cluster has "
        f"{count}: add nodes first, or choose at most {count}"
    )


def _size(size_bytes: int) -> str:
    return f"{-(-size_bytes // (1 << 20)):,} MiB"
