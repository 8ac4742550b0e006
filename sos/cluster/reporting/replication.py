"""Builds the part of the status that describes the replicas of blobs."""

from collections.abc import Sequence
from copy import replace

from sos.catalog.census import Census
from sos.catalog.rules.replicas.placement import placement_policy
from sos.cluster.local_member import LocalMember
from sos.shared.redundancy import write_quorum
from sos.status.capacity_types import ReplicationStatus
from sos.status.status_types import MemberStatus


def configured_replication(member: LocalMember) -> ReplicationStatus:
    """Return the settings in this node's catalog, without any counts."""
    with member.store.view() as view:
        policy = placement_policy(view)
        is_indexing = view.holder_index() is not None and not view.has_holder_index()
        encodable = view.encodable()
    to_encode = (
        None if encodable is None or encodable.position is not None else encodable.blob_count
    )
    return ReplicationStatus(
        replicas=policy.replicas or "all",
        write_quorum=write_quorum(member.raft.members.members, policy.replicas),
        repair_after_s=policy.away_s if policy.is_placed else None,
        is_indexing=is_indexing,
        erasure=str(policy.erasure or "off"),
        erasure_after_s=policy.erasure_after_s,
        encodes_on_arrival=policy.encodes_on_arrival,
        may_have_fragments=policy.may_have_fragments,
        blobs_to_encode=0 if policy.erasure is None else to_encode,
    )


def counted_replication(leader: LocalMember, rows: Sequence[MemberStatus]) -> ReplicationStatus:
    """Return the settings and the leader's counts."""
    monitor = leader.replication.under_replication
    status = _with_counts(configured_replication(leader), monitor.census)
    is_short = monitor.has_overdue_replicas
    if not status.is_placed:  # Each member's state says whether its replicas are merely late.
        is_behind = any(row.is_listed and not (row.in_sync or row.leaving) for row in rows)
        is_short = is_behind and bool(status.under_replicated_blobs)
    return replace(
        status,
        needs_repair=is_short or bool(status.blobs_short_of_zones),
        progress=leader.replication.balance.progress(),
    )


def _with_counts(status: ReplicationStatus, census: Census) -> ReplicationStatus:
    if (encoded := census.encoded) is not None:
        status = replace(
            status,
            encoded_blobs=encoded.blob_count,
            encoded_bytes=encoded.size_bytes,
            fragment_bytes=encoded.raw_bytes,
            blobs_to_convert=encoded.to_convert,
        )
    return replace(
        status,
        under_replicated_blobs=census.under_replicated,
        blobs_short_of_zones=census.short_of_zones,
        surplus_blobs=census.surplus,
        fewest_replicas=census.fewest_replicas,
        fewest_zones=census.fewest_zones,
    )
