"""Shows, checks and changes the replicas, the erasure scheme and their delays."""

import asyncio
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from copy import replace
from typing import Final

from sos.admin.operations.members import ErasureChange, Replication
from sos.admin.stores.catalog import OperatorCatalog
from sos.base.errors import Conflict, FeatureNotEnabled, NotFound, Unavailable
from sos.base.features import LEVEL
from sos.blob.erasure.codec import CodecMissing, load_library
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.commands import RaiseLevel
from sos.catalog.schema.model import Member, NodeId
from sos.catalog.schema.replicas.erasure import SetErasure, SetErasureAge
from sos.catalog.schema.replicas.holder_sets import HOLDER_SETS
from sos.catalog.schema.replicas.placement import (
    PlacementPolicy,
    SetAwayTime,
    SetReplicas,
    SetRetiring,
)
from sos.catalog.schema.results import Rejection
from sos.catalog.store.reading.views import View
from sos.cluster.health.conversion import Conversion, EncodedSpace
from sos.cluster.local_member import LocalMember
from sos.cluster.reporting.status import leader_rows
from sos.cluster.schedulers.capacities import changed_capacities
from sos.shared.redundancy import ERASURE_AFTER_DEFAULT_S, Scheme, write_quorum
from sos.status.capacity_types import StorageReport

_PAGE_SETS: Final = 128  # The holder sets that are decoded between two yields to Raft.


class ReplicationSettings:
    """The replication settings. Methods raise Unavailable or OutcomeUnknown."""

    def __init__(self, member: LocalMember) -> None:
        self._member = member
        self._catalog = OperatorCatalog(member)

    async def show(self) -> Replication:
        """Return the current settings."""
        encoded = await self._encoded_space(None)
        with await self._catalog.view() as view:
            return self._describe(placement_policy(view), view.members(), encoded.schemes)

    async def set_replicas(
        self, replicas: int | None, *, may_lower: bool, is_dry_run: bool
    ) -> Replication:
        """Set the number of replicas. None means every member. Raises: Conflict."""
        encoded = await self._encoded_space(None)
        with await self._catalog.view() as view:
            policy = placement_policy(view)
            members = view.members()
            staying = [member for member in members if not member.leaving]
            before = policy.replicas or len(staying)
            after = replicas or len(staying)
            if replicas != policy.replicas and after > len(staying):
                raise _too_few_members(after, len(staying))
            if after > before:
                # Without a scheme, the encoded blobs are about to be replicated.
                kept = encoded if policy.erasure else EncodedSpace(None)
                self._check_room(view, staying, after, kept)
        is_lower = after < min(before, len(staying))
        if is_lower and not (may_lower or is_dry_run):
            raise Conflict(
                f"this lowers the number of replicas from {before} to {after}, which deletes "
                "replicas: set `confirm` to do it"
            )
        if replicas != policy.replicas and not is_dry_run:
            nodes = changed_capacities(policy, members, self._storage().get)
            await self._commit("the replicas", SetReplicas(replicas=replicas, nodes=nodes))
        described = self._describe(replace(policy, replicas=replicas), members, encoded.schemes)
        return replace(
            described, previous=policy.replicas or "all", lowers=is_lower, raises=after > before
        )

    async def set_erasure(
        self, scheme: Scheme | None, *, may_lower: bool, is_dry_run: bool
    ) -> ErasureChange:
        """Set the erasure scheme. None turns erasure coding off. Raises: Conflict."""
        encoded = await self._encoded_space(scheme)
        with await self._catalog.view() as view:
            policy = placement_policy(view)
            members = view.members()
            encodable = view.encodable()
            blob_bytes = view.counters().blob_bytes
        if encodable is not None and encodable.position is not None:
            encodable = None  # The index is still being filled, so its totals are too low.
        before = self._describe(policy, members, encoded.schemes)
        changed = replace(policy, erasure=scheme)
        after = self._describe(changed, members)
        storage = self._storage()
        staying = {member.node for member in members if not member.leaving}
        conversion = encoded.conversion(
            encodable_bytes=blob_bytes if encodable is None else encodable.size_bytes,
            copies=after.survives_when_replicated + 1,
            room_bytes={node: storage[node].room_bytes for node in staying & storage.keys()},
        )
        lowers = after.survives_when_settled < before.survives_when_settled or (
            before.survives_zone and not after.survives_zone
        )
        if is_new := scheme != policy.erasure:
            await _check_scheme(scheme, len(staying))
            _check_conversion(after.erasure, conversion, is_room_known=bool(storage))
        if is_new and not is_dry_run:
            if lowers and not may_lower:
                raise Conflict(
                    f"with erasure {after.erasure}, large blobs survive fewer failures than now: "
                    "set `confirm` to do it"
                )
            nodes = changed_capacities(policy, members, storage.get)
            await self._commit("the erasure scheme", SetErasure(scheme=scheme, nodes=nodes))
        return ErasureChange(
            before=before,
            after=after,
            lowers=lowers,
            size_bytes=conversion.size_bytes,
            raw_before_bytes=conversion.raw_before_bytes,
            raw_after_bytes=conversion.raw_after_bytes,
            is_upper_bound=encodable is None and scheme is not None,
            obstacle=self._obstacle(scheme),
        )

    def _obstacle(self, scheme: Scheme | None) -> str:
        """Return a message if too few members are up to encode a blob, and otherwise nothing."""
        rows = [row for row in leader_rows(self._member) or () if row.is_listed and not row.leaving]
        paths = {drive.name: drive.path for drive in self._member.drives()}
        away = [paths.get(row.name, row.name) for row in rows if not row.reachable]
        if scheme is None or not away or len(rows) - len(away) >= scheme.total:
            return ""
        return (
            f"{scheme} needs {scheme.total} working {'drives' if paths else 'members'}, but has "
            f"{len(rows) - len(away)}; bring back {', '.join(away)}, or choose a smaller scheme"
        )

    async def set_erasure_age(self, age_s: int | None) -> Replication:
        """Set the age at which a blob is encoded. None returns to encoding on arrival."""
        with await self._catalog.view() as view:
            policy = placement_policy(view)
        # The default age means encoding on arrival, unless it is marked as explicit.
        is_explicit = age_s == ERASURE_AFTER_DEFAULT_S
        command = SetErasureAge(after_s=age_s or ERASURE_AFTER_DEFAULT_S, is_explicit=is_explicit)
        if (command.after_s, is_explicit) != (policy.erasure_after_s, policy.is_age_explicit):
            await self._catalog.propose("the age for encoding", command)
        return await self.show()

    async def set_repair_delay(self, delay_s: int) -> Replication:
        """Set how long a member may be away before its replicas are restored."""
        current = await self.show()
        if delay_s != current.repair_after_s:
            await self._catalog.propose("the repair delay", SetAwayTime(away_s=delay_s))
        return replace(current, repair_after_s=delay_s)

    async def set_retiring(self, name: str, *, is_retiring: bool) -> None:
        """Mark a member as retiring, or clear the mark. Raises: NotFound."""
        with await self._catalog.view() as view:
            node = next((member.node for member in view.members() if member.name == name), None)
        if node is None:
            raise NotFound(f"the store has no member {name!r}")
        await self._commit(name, SetRetiring(node=node, is_retiring=is_retiring))

    async def raise_level(self) -> tuple[int, int]:
        """Activate this release's feature level, and return the levels before and after."""
        with await self._catalog.view() as view:
            before = view.level()
        if before < LEVEL:
            try:
                await self._member.propose(RaiseLevel(level=LEVEL))
            except FeatureNotEnabled as error:
                raise FeatureNotEnabled(
                    "raising the feature level needs every member to run this release: upgrade or "
                    "start the members that `sos status` shows as older or not reachable"
                ) from error
        with await self._catalog.view() as view:
            return before, view.level()

    async def _commit(self, subject: str, command: SetReplicas | SetErasure | SetRetiring) -> None:
        if await self._catalog.propose(subject, command) is Rejection.MEMBERS_TOO_FEW:
            raise Conflict("a member began to leave during the request: try again")
        # Apply the entry here too, so that the next status does not show the old counts.
        with suppress(Unavailable), await self._catalog.view():
            pass

    async def _encoded_space(self, target: Scheme | None) -> EncodedSpace:
        space = EncodedSpace(target)
        with await self._catalog.view() as view:
            if not placement_policy(view).may_have_fragments:
                return space
            rows = list(view.scan_rows(HOLDER_SETS.prefix, HOLDER_SETS.prefix))
        for start in range(0, len(rows), _PAGE_SETS):
            space.add(HOLDER_SETS.decode(*row) for row in rows[start : start + _PAGE_SETS])
            await asyncio.sleep(0)
        return space

    def _check_room(
        self, view: View, staying: Sequence[Member], replicas: int, encoded: EncodedSpace
    ) -> None:
        """Raise Conflict unless ``replicas`` of all but the ``encoded`` blobs fit the members."""
        blob_bytes = max(view.counters().blob_bytes - encoded.size_bytes, 0)
        rows = leader_rows(self._member) or ()
        held = {
            row.node: max(row.replica_bytes - encoded.held_bytes[NodeId(row.node)], 0)
            for row in rows
            if row.replica_bytes is not None
        }
        # Until the leader has counted, assume that the replicas are spread evenly.
        share_bytes = blob_bytes * (placement_policy(view).replicas or len(staying)) // len(staying)
        storage = self._storage()
        reports = {member: storage.get(member.node) for member in staying}
        # A member holds at most one replica of each blob, so room beyond that does not count.
        usable_bytes = sum(
            min(
                held.get(member.node, share_bytes) + (0 if report is None else report.room_bytes),
                blob_bytes,
            )
            for member, report in reports.items()
        )
        if usable_bytes >= replicas * blob_bytes:
            return
        unreported = ", ".join(member.name for member, report in reports.items() if report is None)
        raise Conflict(
            f"{replicas} replicas of {_size(blob_bytes)} do not fit: the members lack "
            f"{_size(replicas * blob_bytes - usable_bytes)}. "
            + (
                f"The free space of {unreported} is unknown: start or remove what is down"
                if unreported
                else "Add a node or a disk, or delete objects"
            )
        )

    def _describe(
        self, policy: PlacementPolicy, members: Sequence[Member], stored: Iterable[Scheme] = ()
    ) -> Replication:
        """Compute which losses the data survives with ``policy`` on ``members``.

        ``stored`` has the schemes of the existing blobs. If it is empty, all blobs count as
        converted to the policy's scheme.
        """
        staying = [member for member in members if not member.leaving]
        copies = min(policy.replicas or len(staying), len(staying))
        quorum = write_quorum(members, policy.replicas)
        reported = {node: report.zone for node, report in self._storage().items()}
        zones = {
            member: reported.get(member.node, policy.node(member.name).zone) for member in members
        }
        # A member without a zone counts as a zone of its own.
        voters = Counter(zone or member.node for member, zone in zones.items() if member.is_voter)
        voter_losses = (voters.total() - 1) // 2
        zone_sizes = Counter(zones[member] or member.node for member in staying).values()
        spans_zones = any(zones.values()) and len(zone_sizes) > 1 and copies > 1
        overhead = float(copies)
        settled_losses = copies - 1
        if (scheme := policy.erasure) is not None:
            overhead = scheme.total / scheme.data
            settled_losses = scheme.parity
            # To survive the loss of a zone, no zone may hold more than ``parity`` fragments.
            spans_zones &= sum(min(size, scheme.parity) for size in zone_sizes) >= scheme.total
        losses = min([settled_losses, *(stored_scheme.parity for stored_scheme in stored)])
        fresh_losses = settled_losses if policy.encodes_on_arrival else copies - 1
        return Replication(
            replicas=policy.replicas or "all",
            previous=policy.replicas or "all",
            repair_after_s=policy.away_s,
            members=len(staying),
            voters=voters.total(),
            zones=sorted({zone for zone in zones.values() if zone}),
            write_quorum=quorum,
            survives_at_once=min(quorum - 1, fresh_losses),
            survives_when_replicated=copies - 1,
            survives_voters=voter_losses,
            survives_zone=spans_zones and max(voters.values()) <= voter_losses,
            erasure=str(scheme or "off"),
            erasure_after_s=policy.erasure_after_s,
            encodes_on_arrival=policy.encodes_on_arrival,
            overhead=overhead,
            survives_when_settled=settled_losses,
            survives_until_converted=losses if losses < settled_losses else None,
            survives=min(quorum - 1, losses, voter_losses),
        )

    def _storage(self) -> dict[NodeId, StorageReport]:
        """Return the zone and the space of each member that reports to the leader."""
        rows = leader_rows(self._member) or ()
        return {NodeId(row.node): row.storage for row in rows if row.storage is not None}


async def _check_scheme(scheme: Scheme | None, members: int) -> None:
    """Raise Conflict unless the cluster has enough members, and this node has the codec."""
    if scheme is None:
        return
    if scheme.total > members:
        parity = min(scheme.parity, (members - 1) // 2)
        instead = f", or choose {members - parity}+{parity}" if parity else ""
        raise Conflict(
            f"erasure {scheme} needs {scheme.total} members that are not leaving, and the cluster "
            f"has {members}: add nodes first{instead}"
        )
    try:
        await asyncio.to_thread(load_library)
    except CodecMissing as error:
        raise Conflict(str(error)) from error


def _check_conversion(erasure: str, conversion: Conversion, *, is_room_known: bool) -> None:
    if not is_room_known and conversion.raw_after_bytes > conversion.raw_before_bytes:
        raise Unavailable("the leader has not reported the members' free space yet: try again")
    if conversion.lacking_bytes:
        raise Conflict(
            f"with erasure {erasure}, {_size(conversion.size_bytes)} of blobs take "
            f"{_size(conversion.raw_after_bytes)} and do not fit: the members lack "
            f"{_size(conversion.lacking_bytes)}. Add a node or a disk, or delete objects"
        )


def _too_few_members(replicas: int, count: int) -> Conflict:
    return Conflict(
        f"{replicas} replicas need {replicas} members that are not leaving, and the cluster has "
        f"{count}: add nodes first, or choose at most {count}"
    )


def _size(size_bytes: int) -> str:
    return f"{-(-size_bytes // (1 << 20)):,} MiB"
