"""The JSON of `sos status` (design, section 4), from a formed member or from a node that still waits."""

from __future__ import annotations

from typing import Any

from sos import __version__
from sos.base.errors import OTHER_COPIES_ADVICE
from sos.catalog.schema.model import NodeId
from sos.cluster.health.member_status import member_rows, member_views, waiting_rows
from sos.cluster.health.stalls import leaders_warnings
from sos.cluster.health.under_replication import Risk
from sos.host.disk import name_exists
from sos.node.replica import Member


def formed_status(member: Member, *, is_ready: bool, warnings: list[str]) -> dict[str, Any]:
    """What this node knows; the members' table is the leader's, so that every node shows the same."""
    raft = member.raft
    leader = member.leader
    rows = shown_members(member)
    voters = [row for row in rows if row["voter"]]
    reachable = sum(bool(row["reachable"]) for row in voters)
    lost = [row["name"] for row in voters if not row["reachable"]]
    is_member = member.contacts.is_listed
    # Until the log holds the survivors' list of a `sos recover`, an election needs all of them.
    needed = len(raft.members.members) if raft.is_recovering else raft.members.majority
    counters = _counters(member)
    waiting = _waiting_nodes(member)
    return {
        "cluster_id": member.record.cluster_id.hex(),
        "node": member.node,
        "leader": leader,
        "term": raft.term,
        "ready": is_ready,
        "is_member": is_member,
        "members": rows,
        "waiting_nodes": waiting,
        "may_come_back": _may_come_back(member, rows, waiting),
        "commit_index": raft.commit_index,
        "applied_index": raft.applied_index,
        **leaders_risk(member)._asdict(),
        "quorum_impossible": (lost or None) if is_member and reachable < needed else None,
        "without_data": member.contacts.without_data(),
        "version": __version__,
        "level": member.applied_level(),
        "disk": {
            "free_bytes": member.disk.free_bytes,
            "total_bytes": member.disk.total_bytes,
            "catalog_free_bytes": member.store.space().free_bytes,
            "low": member.disk.is_low,
            "full": member.disk.is_full,
            "last_sync_ms": member.sync_times.last_s * 1000,
        },
        **counters,
        "damaged_blobs": member.scrubs.damaged_blobs,
        "warnings": all_warnings(member, warnings),
    }


def all_warnings(member: Member, of_process: list[str]) -> list[str]:
    """What a person has to know or do."""
    return [
        *of_process,
        *_member_warnings(member),
        *member.snapshots.warnings(),
        *_digest_warnings(member.rounds.differing),
        *_damage_warnings(member.scrubs.damaged_blobs),
        *_unreadable_warnings(member),
        *_gone_warnings(member),
    ]


def _digest_warnings(differing: dict[NodeId, int]) -> list[str]:
    return [
        f"the catalogs of this node and {node.partition('@')[0]} differ at log index {index}, and may answer differently: start the "
        "members that are away, then one that stands against a majority is made again; if there are only two, or two against two, "
        "`sos member remove` one whose disk or memory you trust less, then `sos rejoin DIR --force` there, start it, `sos member add`. "
        "Add or empty no node before: it would get a copy of one side's catalog, and decide for that"
        for node, index in differing.items()
    ]


def _damage_warnings(damaged_blobs: int | None) -> list[str]:
    if not damaged_blobs:
        return []
    return [
        f"{damaged_blobs} blobs are damaged or missing on all members, and what names them cannot be read: `sos scrub` "
        f"lists them; {OTHER_COPIES_ADVICE}; else write those objects again from your copy"
    ]


def _unreadable_warnings(member: Member) -> list[str]:
    """Such a member counts as in sync, for its copies may be sound; but it cannot stand in for another one."""
    return [
        f"{row['name']} could not read {row['last_unreadable']} replicas in its last scrub: mend what "
        "`scrub.replica.unreadable` in its log names, mostly the files' owner, then `sos scrub --now`; stop no other node meanwhile"
        for row in member.scrub_states()
        if row.get("last_unreadable")
    ]


def _gone_warnings(member: Member) -> list[str]:
    """No reason to end: the file that is open may be the last one."""
    try:
        catalog = None if name_exists(member.store.file) else member.store.file
        segment = member.journal.removed_path()
    except OSError:  # for want of memory, when the rest of the status is needed most
        return []
    return [
        f"{file} is gone, and this node goes on with what it has open. Among three or more members, once all others are in sync, "
        "restart it: they heal it. Of two, add a third one first. The only member: copy all objects out first"
        for file in (catalog, segment)
        if file is not None
    ]


def _member_warnings(member: Member) -> list[str]:
    """What newcomers wait for and what stands still, as the leader sees it, and this node itself if it is a newcomer."""
    leader = member.leader
    if leader == member.node:
        return leaders_warnings(member)
    table = member.peers.table(None if leader is None else NodeId(leader))
    told = table.get("warnings") if table is not None else None
    if isinstance(told, list):
        return [text for text in told if isinstance(text, str)]
    return member.contacts.warnings_without_leader()


def _waiting_nodes(member: Member) -> list[dict[str, Any]]:
    """As the leader sees them; without one, as this node does."""
    leader = member.leader
    table = member.peers.table(None if leader is None else NodeId(leader))
    if table is None or not isinstance(table.get("waiting"), list):
        return waiting_rows(member)
    rows: list[dict[str, Any]] = table["waiting"]
    return rows


def _may_come_back(
    member: Member, rows: list[dict[str, Any]], waiting: list[dict[str, Any]]
) -> list[str]:
    """Names without a row that no person removed: between the two entries that heal them, or left out by a recovery.

    Only while the members are an even number: one that is gone for good is not missed once another has its place.
    """
    if not rows or sum(bool(row["voter"]) for row in rows) % 2:
        return []
    with member.store.view() as view:
        was_leaving = {one.node.partition("@")[0]: one.leaving for one in view.removals()}
    shown = {row["name"] for row in (*rows, *waiting)}
    return sorted(name for name in was_leaving.keys() - shown if not was_leaving[name])


def leaders_rows(member: Member) -> list[dict[str, Any]] | None:
    """The leader's rows, one per member; None where no leader tells."""
    leader = member.leader
    if leader == member.node:
        return member_rows(member, member_views(member))
    table = member.peers.table(None if leader is None else NodeId(leader))
    if table is not None and isinstance(table.get("members"), list):
        rows: list[dict[str, Any]] = table["members"]
        return rows
    return None


def shown_members(member: Member) -> list[dict[str, Any]]:
    """The leader's rows, or this node's own where no leader tells; none of a node that is no member: it knows an old list."""
    rows = leaders_rows(member)
    if rows is not None:
        return rows
    if not member.contacts.is_listed:
        return []
    # Without a leader nobody knows who is in sync: reachability as this node sees it.
    rows = member_rows(member, member_views(member))
    for row in rows:
        row.update(in_sync=False, blobs_owed=None, bytes_owed=None, eta_s=None, resync=None)
    return rows


def leaders_risk(member: Member) -> Risk:
    """As the leader counts it; without one nobody knows."""
    leader = member.leader
    if leader == member.node:
        return member.risks.shown
    table = member.peers.table(None if leader is None else NodeId(leader))
    match None if table is None else table.get("risk"):
        case [int() | None as at_risk, int() | None as unreachable]:
            return Risk(at_risk, unreachable)
    return Risk(None, None)


def _counters(member: Member) -> dict[str, Any]:
    with member.store.view() as view:
        counters = view.counters()
        digests = view.digests()
    return {
        "buckets": counters.bucket_count,
        "objects": counters.object_count,
        "object_bytes": counters.size_bytes,
        "blobs": counters.blob_count,
        "sweep_floor": counters.sweep_floor,
        "digest": {"index": digests.applied_index, "chain": digests.chain.hex()},
    }


def waiting_status(*, node: str, waiting: tuple[str, ...], is_damaged: bool) -> dict[str, Any]:
    """A node that does not belong to a cluster yet, or whose directory is damaged, and what it waits for."""
    return {
        "cluster_id": None,
        "node": node,
        "leader": None,
        "term": 0,
        "ready": False,
        "members": [],
        "commit_index": 0,
        "applied_index": 0,
        "blobs_at_risk": None,
        "unreachable_blobs": None,
        "damaged_blobs": None,
        "quorum_impossible": None,
        "version": __version__,
        "waiting": list(waiting),
        "is_damaged": is_damaged,
        "warnings": [],
    }
