"""The table of members: what the leader knows of each, as it is shared and as `sos status` shows it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.model import NodeId
from sos.cluster.membership.decommission import owes_only_lost
from sos.cluster.membership.join_candidates import Newcomer
from sos.cluster.schedulers.resync import MemberView
from sos.raft.members import Member as RaftMember

if TYPE_CHECKING:
    from sos.node.replica import Member

# Behind the commit index: a moment of writes, not a backlog. Enough to begin a resync, not to be called in sync.
_CAUGHT_UP_ENTRIES: Final = 2000


def member_views(member: Member) -> list[MemberView]:
    """What this node knows of the copies of each member and learner; owed counts are the catalog's."""
    connected = {*member.connected(), member.node}
    commit = member.raft.commit_index
    listed = [NodeId(row.node) for row in member.raft.members.members]
    learners = [node for node in member.driver.learners if node not in listed]
    others = frozenset((*listed, *learners))
    beyond = member.risks.beyond
    views = []
    with member.store.view() as view:
        # What a member misses is kept in mind from its list entry on, once that is applied.
        owing = {row.node for row in view.members()}
        for node in (*listed, *learners):
            report = member.peers.report(node)
            copies = view.member_copies(node)
            applied = -1 if report is None else report.applied_index
            owed = 0 if copies is None else copies.blobs_owed
            oldest = view.owed(node, limit=1) if owed else []
            views.append(
                MemberView(
                    node=node,
                    is_connected=node in connected,
                    is_fit=report is not None and report.is_fit,
                    is_caught_up=applied >= 0 and commit - applied <= _CAUGHT_UP_ENTRIES,
                    is_up_to_date=member.peers.is_up_to_date(node),
                    doubt=-1 if report is None else report.doubt,
                    blobs_owed=owed,
                    bytes_owed=0 if copies is None else copies.bytes_owed,
                    owed_from_index=first_index_of(oldest[0].blob) if oldest else 0,
                    owes_only_lost=owes_only_lost(
                        view,
                        node,
                        owed,
                        others=others,
                        lost=None if beyond is None else beyond.lost,
                    ),
                    is_disk_low=report is not None and report.is_disk_low,
                    since_index=None if copies is None else copies.since_index,
                    is_listed=node in listed and node in owing,
                )
            )
    return views


def member_rows(member: Member, views: list[MemberView]) -> list[dict[str, Any]]:
    """The leader's table, as `sos status` shows it."""
    by_node: dict[NodeId, Newcomer | RaftMember] = {**member.driver.learners}
    by_node |= {NodeId(listed.node): listed for listed in member.raft.members.members}
    rows = []
    for view in views:
        listed = by_node[view.node]
        report = member.peers.report(view.node)
        disk = member.peers.disk(view.node)
        copy = member.peers.catalog_copy(view.node)
        is_compared = member.catch_up.is_compared(view)
        rows.append(
            {
                "name": listed.name,
                "node": view.node,
                "address": listed.address,
                "s3": listed.s3_address,
                "reachable": view.is_connected,
                "untried": member.cuts.untried.get(view.node),
                "voter": view.is_listed,
                "leaving": isinstance(listed, RaftMember) and listed.leaving,
                "applied_index": None if report is None else report.applied_index,
                "in_sync": member.catch_up.is_in_sync(view),
                "blobs_owed": view.blobs_owed if is_compared else None,
                "bytes_owed": view.bytes_owed if is_compared else None,
                "eta_s": member.catch_up.eta_s(view.node) if copy is None else copy.eta_s,
                "catalog_copy": None if copy is None else copy._asdict(),
                "resync": member.catch_up.resync(view.node),
                "disk_low": view.is_disk_low,
                "free_bytes": None if report is None else report.free_bytes,
                "disk_full": disk is not None and disk.is_full,
                "disk_old": disk is not None and disk.is_old,
                "sync_ms": None if disk is None or disk.sync_s is None else disk.sync_s * 1000,
                "version": None if report is None else report.version,
                "level": None if report is None else report.level,
                "settings": None if report is None else report.settings,
            }
        )
    return rows


def waiting_rows(member: Member) -> list[dict[str, Any]]:
    """Nodes that wait for `sos member add`, and are in no other row."""
    return [
        {
            "name": newcomer.name,
            "node": node,
            "address": newcomer.address,
            "s3": newcomer.s3_address,
            "reachable": True,
            "voter": False,
            "in_sync": False,
            "version": newcomer.version,
            "level": newcomer.level,
        }
        for node, newcomer in member.contacts.strangers().items()
        if node not in member.driver.learners
    ]
