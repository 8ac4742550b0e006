"""The leader's warnings about problems that readiness checks miss, because barriers still pass."""

from typing import Final

from sos.base.disk_health import HUNG_S
from sos.base.limits import COMMIT_S_MAX
from sos.base.names.node_id import name_of
from sos.base.reporting.log_text import printable
from sos.base.reporting.status_warnings import StatusWarning, WarningCode, coded
from sos.catalog.schema.model import NodeId
from sos.cluster.local_member import LocalMember
from sos.status.terms import Terms

# A single failed operation looks like a stall for two commit deadlines: it waits for one deadline,
# and the proposer remembers the failure for another. This threshold is higher.
_WRITE_STALL_S: Final = 2.5 * COMMIT_S_MAX


def leader_warnings(leader: LocalMember) -> list[StatusWarning]:
    """Return the warnings about learners, partitions and stalls that all nodes show."""
    others = [
        *leader.membership.reconciler.warnings,
        *leader.membership.discovery.second_cluster_warnings(),
        *leader.membership.partitions.warnings,
        *leader.replication.resync_scheduler.warnings(),
    ]
    stalls = coded(WarningCode.WRITES_STALLED, _write_stall_warnings(leader))
    return (
        coded(WarningCode.OTHER, others)
        + _hung_disk_warnings(leader)
        + stalls
        + refused_upload_warnings(leader)
    )


def refused_upload_warnings(member: LocalMember) -> list[StatusWarning]:
    """Return a warning for each node that refuses uploads. A follower knows only of itself."""
    warnings = []
    for row in member.raft.members.members:
        storage = member.peers.storage(NodeId(row.node))
        if storage is None or (refused := storage.refused_uploads) is None:
            continue
        name = Terms(member.drives()).name(row.name)
        subject = name if refused.gateway is None else f"gateway {refused.gateway} of {name}"
        size = " above 16 KiB" if refused.only_blobs else ""
        text = (
            f"{subject} has refused every upload{size} for {refused.duration_s} s, the last with: "
            f"{printable(refused.reason)}"
        )
        if refused.is_nearly_full:
            text = f"the store is nearly full: {name} {printable(refused.reason)}"
        warnings.append(StatusWarning(WarningCode.UPLOADS_REFUSED, text, row.name))
    return warnings


def _write_stall_warnings(leader: LocalMember) -> list[str]:
    stalled_s = leader.consensus.proposer.stalled_s
    if stalled_s < _WRITE_STALL_S:
        return []
    name = Terms(leader.drives()).name(name_of(leader.node))
    return [f"the leader {name} takes writes, and has completed none for {stalled_s:.0f} s"]


def _hung_disk_warnings(leader: LocalMember) -> list[StatusWarning]:
    terms = Terms(leader.drives())
    # `sos doctor` has a separate finding for each member that is away.
    away = leader.membership.discovery.away_s()
    return [
        StatusWarning(
            WarningCode.DISK_HUNG,
            f"a gateway of {terms.name(row.name)} has waited for its disk for over "
            f"{HUNG_S:.0f} s, which delays bodies above 16 KiB: check dmesg and other "
            f"users of the disk on that machine; if the disk is healthy, restart that {terms.node}",
            row.name,
        )
        for row in leader.raft.members.members
        if row.node not in away
        if (disk := leader.peers.disk(NodeId(row.node))) is not None and disk.is_hung
    ]
