"""Decides whether a membership change is safe, its next step, and the response to it. Pure.

A change describes a desired state. The current leader derives the next step from the effective
member list each time, so a change survives the loss of the client, of the node that it contacted,
or of the leader. Repeating a completed change is harmless. See docs/internals/membership.md.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from sos.base.limits import MIB
from sos.base.roles import Role
from sos.base.values import value
from sos.catalog.schema.model import NodeId
from sos.catalog.schema.placement import write_quorum
from sos.cluster.clocks import unchecked_clocks
from sos.cluster.membership.addresses import is_out_of_reach, move_advice, moved
from sos.cluster.membership.change_types import Action, Change, ChangeResponse, ChangeState
from sos.cluster.membership.join_candidates import JoinCandidate
from sos.cluster.membership.promotion import (
    LeaderView,
    ProposeList,
    Step,
    TransferLeadership,
    Wait,
    promote,
    remove_old_incarnation,
    was_wiped,
)
from sos.cluster.membership.replication import Replication, estimate_room, restoration
from sos.cluster.membership.role_change import Refusal, change_role
from sos.raft.member_list import MemberList, RaftMember

_NEAR_ENTRIES: Final = 1000
MEMBER_GONE_S: Final = 60.0  # A member that is unreachable for this long is not merely restarting.
# `sos member add` stops waiting for a rebalancing that has been blocked for this long.
_BLOCKED_S: Final = 15.0
_IF_STUCK: Final = "; if `sos doctor` shows that it cannot be admitted, fix that, or stop it"
_BEING_APPLIED: Final = "the last change of members is being applied"
_ROLE_NAMES: Final = {Role.VOTER: "a voter", Role.STORAGE: "a storage node"}
_REJOINS: Final = "lost its disk, and started again it comes back by itself"


@value()
class Verdict:
    """The response to a change and the leader's next step, which is None if there is none."""

    answer: ChangeResponse
    step: Step | None = None


def evaluate_change(change: Change, situation: LeaderView) -> Verdict:
    """Return the state of ``change`` and its next step."""
    verdict = _judge(change, situation)
    if isinstance(verdict.step, ProposeList | TransferLeadership) and not situation.may_change:
        wait = Wait(reason=f"{change} continues once the last change is stored")
        return replace(verdict, step=wait)
    return verdict


def _judge(change: Change, situation: LeaderView) -> Verdict:
    if change.action is Action.ADD:
        added = _judge_add(change.name, change.address, change.role, situation)
        return _after_rebalancing(added, situation)
    if change.action is Action.PROMOTE:
        return _judge_role(change.name, Role.VOTER, situation)
    if change.action is Action.DEMOTE:
        return _judge_role(change.name, Role.STORAGE, situation)
    if change.action is Action.REMOVE:
        return _judge_removal(change, situation)
    if change.action is Action.MOVE:
        return _judge_move(change, situation)
    return _judge_replace(change, situation)


def _judge_role(name: str, role: Role, situation: LeaderView) -> Verdict:
    """Evaluate a promotion to a voter, or a demotion to a storage node."""
    member = member_of(situation, name)
    if member is None:
        if was_wiped(name, situation) and _candidate_of(situation, name) is not None:
            return _stuck(f"{name} is being admitted again; its role changes after that")
        return _unlisted(name, situation)
    if member.role is role:
        if not situation.may_change:
            return _working(_BEING_APPLIED)
        voters = len(situation.members.voters)
        count = "1 voter" if voters == 1 else f"{voters} voters"
        return _done(f"{name} is {_ROLE_NAMES[role]}; the cluster has {count}{_margin(voters)}")
    step = change_role(member, role, situation)
    if isinstance(step, Refusal):
        return _refused(step.reason) if situation.may_change else _working(_BEING_APPLIED)
    if isinstance(step, Wait):
        return _stuck(step.reason, step) if step.needs_person else _working(step.reason, step)
    return _working(step.why, step)


def _judge_add(name: str, address: str, role: Role | None, situation: LeaderView) -> Verdict:
    owner = _owner_of(address, situation, other_than=name)
    if owner is not None:
        return _refused(
            f"{address} is the address of {owner}: every member has an address of its own"
        )
    member = member_of(situation, name)
    if member is not None and role not in (None, member.role.permanent):
        command = "promote" if role is Role.VOTER else "demote"
        return _refused(
            f"{name} is already a member, as {_ROLE_NAMES[member.role.permanent]}: "
            f"`sos member {command} {name}` changes its role"
        )
    if member is not None:
        return _judge_listed(member, address, situation)
    candidate = _candidate_of(situation, name)
    if candidate is None:
        return _judge_absent(name, address, situation)
    if candidate.address != address:
        return _refused(f"{name} says that its address is {candidate.address}, not {address}")
    step = promote(candidate, situation, role)
    if isinstance(step, ProposeList):
        return _working(f"{name} is to become a member", step)
    assert isinstance(step, Wait)
    if step.needs_person:
        return _stuck(step.reason, step)
    copy = situation.snapshot_transfers.get(candidate.node)
    eta_s = situation.eta_s.get(candidate.node) if copy is None else copy.eta_s
    return _working(step.reason, step, eta_s=eta_s)


def _after_rebalancing(added: Verdict, situation: LeaderView) -> Verdict:
    """Keep a finished addition open while replicas move to the new member."""
    replication = situation.replication
    is_done = added.answer.state is ChangeState.DONE
    if not is_done or replication is None or not replication.is_rebalancing:
        return added
    joined, moving = added.answer.reason, replication.progress
    if moving is None:
        return _working(f"{joined}; rebalancing starts")
    if moving.last_error and moving.stalled_s >= _BLOCKED_S:
        return _done(f"{joined}; rebalancing continues later: {moving.last_error}")
    progress = {
        "blobs left": moving.blobs_total - moving.blobs_done,
        "MiB copied": moving.bytes_done // MIB,
    }
    first = "" if moving.phase == "rebalance" else f", after the {moving.phase}"
    return _working(f"{joined}; rebalancing{first}", progress=progress, eta_s=moving.eta_s)


def _judge_absent(name: str, address: str, situation: LeaderView) -> Verdict:
    """Evaluate the addition of a node that is not connected. The leader dials it to learn why."""
    where = f"{name} at {address}"
    absent = situation.absent.get(name)
    if absent is None or absent.address != address:
        return _stuck(f"waiting for {where} to connect")
    if absent.is_hopeless:
        return _refused(f"{where}: {absent.why}")
    return _stuck(f"waiting for {where} to connect: {absent.why}")


def _judge_listed(member: RaftMember, address: str, situation: LeaderView) -> Verdict:
    """Evaluate the addition of a node that is already in the member list."""
    name, node = member.name, NodeId(member.node)
    if member.address != address:
        return _refused(
            f"{name} is a member with the address {member.address}, not {address}: "
            f"{move_advice(member, address)}"
        )
    if member.leaving:
        step = ProposeList(
            members=situation.members.with_member(replace(member, leaving=False)),
            why=f"{name} stays",
        )
        return _working(f"{name} is to stay: its removal is being cancelled", step)
    if node in situation.in_sync and situation.may_change:
        return _done(f"{name} at {address} is a member and in sync{_lost(node, situation)}")
    if node not in situation.connected:
        return _stuck(_why_unreachable(member, situation))
    owed = situation.blobs_owed.get(node)
    but = _obstacle_suffix(MemberList(members=(member,)), situation)
    text = f"{name} is a member and {'gets the blobs' if owed else 'catches up'}{but}"
    if node in situation.disk_full or (owed and node in situation.disk_low):
        return _stuck(text + _stopped_writes(member, situation))
    if node in situation.failing:
        return _stuck(
            f"{name} is a member, but its resync keeps failing: {situation.failing[node]}"
        )
    if owed is None:
        text = f"{name} is a member; its blobs are compared, and it gets what it lacks{but}"
        return _working(text, eta_s=situation.eta_s.get(node))
    holders = [one for one, held in situation.sole_holder_blobs.items() if held]
    if holders and owed == situation.unreachable_blobs:
        text = f"{name} is a member; it lacks {owed} blobs until {_names(holders)} can be reached"
        silent_s = min(situation.unreachable_s.get(one, 0.0) for one in holders)
        return _done(text) if silent_s >= MEMBER_GONE_S and situation.may_change else _working(text)
    progress = {"blobs owed": owed} if owed else {}
    return _working(text, progress=progress, eta_s=situation.eta_s.get(node))


def _stopped_writes(new: RaftMember, situation: LeaderView) -> str:
    """Return a message suffix if adding ``new`` raised the write quorum beyond reach."""
    members = situation.members
    if situation.has_write_quorum(members) or not situation.has_write_quorum(
        members.without(new.node)
    ):
        return ""
    return (
        f"; writes are refused while {situation.describe_obstacles(members)}: free disk space, or "
        f"`sos member remove {new.name}`"
    )


def _why_unreachable(member: RaftMember, situation: LeaderView) -> str:
    """Explain why ``member`` is not connected. An empty node may be running under its name."""
    candidate = _candidate_of(situation, member.name)
    if candidate is None:
        return f"{member.name} is a member; waiting for it to connect"
    step = remove_old_incarnation(member, candidate, situation)
    return step.reason if isinstance(step, Wait) else step.why


def _judge_remove(change: Change, situation: LeaderView) -> Verdict:
    name = change.name
    member = member_of(situation, name)
    if member is None:
        if any(one.name == name and one.asks for one in situation.candidates.values()):
            return _working(f"{name} is being admitted again; it is removed after that{_IF_STUCK}")
        # A list without the member can take effect before the catalog records the removal.
        if not situation.may_change:
            return _working(_BEING_APPLIED)
        if _was_removed(name, situation):
            return _done(f"{name} is not a member{_two_left(situation)}")
        return _refused(_unknown(name, situation))
    rest = situation.members.without(member.node)
    if not rest.members:
        return _refused(f"{name} is the last member: stop it, and the cluster is gone")
    if not rest.voters:
        return _refused(f"{name} is the last voter: `sos member promote` another node first")
    if not member.leaving and (verdict := _capacity_verdict(member, rest, situation)):
        return verdict
    obstacle = _no_majority(rest, situation)
    if obstacle is not None and not member.leaving:
        return _refused(f"without {name} no majority would work: {obstacle}")
    if obstacle is not None:
        return _working(f"{name} is leaving; {obstacle}")
    if ahead := unchecked_clocks(situation.clocks_ms, situation.members, rest):
        behind = [node for node in situation.clocks_ms if node not in ahead]
        text = (
            f"the clock of {_names(ahead)} is more than 15 minutes ahead of that of "
            f"{_names(behind)}: without {name}, "
            "lifecycle rules and locks would go by the later time; set the clock that is wrong"
        )
        return _working(text, Wait(reason=text)) if member.leaving else _refused(text)
    rebuilding = [
        one.name
        for one in situation.candidates.values()
        if was_wiped(one.name, situation) and member_of(situation, one.name) is None
    ]
    # A rebuilding node is in no list, so this removal could leave the data on a single disk.
    if rebuilding:
        text = (
            f"{rebuilding[0]} lost its disk and is being admitted again; {name} is removed after "
            f"that{_IF_STUCK}"
        )
        return _working(text, Wait(reason=text))
    if situation.leader == member.node:
        return _transfer_leadership(member, rest, situation)
    if not member.leaving:
        return _mark(member, rest, change.lost, situation)
    return _finish_removal(member, rest, change.lost, situation)


def _capacity_verdict(
    member: RaftMember, rest: MemberList, situation: LeaderView
) -> Verdict | None:
    """Return a verdict unless ``rest`` can hold the configured number of replicas."""
    replication, name = situation.replication, member.name
    if replication is None:
        return None
    replicas = replication.replicas
    instead = "add a node first, or lower the count with `sos cluster set replicas`"
    if len(rest.members) < replicas:
        return _refused(
            f"without {name} there would be {_count(len(rest.members))}, and each blob needs "
            f"{replicas} replicas: {instead}"
        )
    counted = _counted(rest, replication)
    sets = replication.sets_of(NodeId(member.node))
    if sets is None or not counted & situation.connected <= replication.room_bytes.keys():
        text = f"the replicas and the free space are counted before {name} leaves"
        return _working(text, Wait(reason=text))
    room = {node: size for node, size in replication.room_bytes.items() if node in counted}
    needed, lacking = estimate_room(sets, replicas=replicas, counted=counted, room_bytes=room)
    if not lacking:
        return None
    return _refused(
        f"without {name} there would be too little room: {needed / MIB:,.1f} MiB must be copied, "
        f"and {lacking / MIB:,.1f} MiB of that fit on no member; free disk space, {instead}"
    )


def _counted(rest: MemberList, replication: Replication) -> frozenset[NodeId]:
    """Return the remaining members whose replicas count."""
    return frozenset(NodeId(one.node) for one in rest.members if not one.leaving) - replication.out


def _mark(member: RaftMember, rest: MemberList, lost: int, situation: LeaderView) -> Verdict:
    """Decide whether ``member`` can be marked as leaving.

    A leaving member receives no new blobs, but still counts towards the size of the write quorum.
    With four members, every write then needs all three others. If one of them cannot accept blobs,
    the mark is delayed until the removal can follow at once.
    """
    name = member.name
    if _may_hold_more(member, rest, situation):
        text = f"{name} is compared first: it may have blobs that others lack"
        return _working(text, Wait(reason=text))
    kept = _sole_holder_verdict(member, lost, situation) or _check_verdict(member, rest, situation)
    if kept is not None:
        return kept
    marked = situation.members.with_member(replace(member, leaving=True))
    copying = [NodeId(m.node) for m in rest.members if _may_miss_blobs(NodeId(m.node), situation)]
    if situation.stops_writes(marked) and len(rest.members) - len(copying) < rest.blob_majority:
        text = (
            f"{name} leaves once more of the others hold every blob: writes would stop until "
            "then, because "
            f"{situation.describe_obstacles(rest)}"
        )
        etas = [situation.eta_s[node] for node in copying if node in situation.eta_s]
        return _working(text, Wait(reason=text), eta_s=max(etas, default=None))
    step = ProposeList(members=marked, why=f"{name} is leaving")
    return _working(f"{name} is to be marked as leaving", step)


def _check_verdict(member: RaftMember, rest: MemberList, situation: LeaderView) -> Verdict | None:
    """Return a verdict while the removal check blocks the removal, or None once it has passed.

    ``member`` may hold replicas that the others have lost without noticing.
    """
    look, staying = situation.look, [NodeId(one.node) for one in rest.members]
    names = _names(staying)
    if look.is_due:
        text = f"the replicas of {names} are verified before {member.name} leaves"
        return _working(text, Wait(reason=text, members_to_check=frozenset(staying)))
    if look.unrepaired:
        text = (
            f"{names} repairs its corrupt replicas before {member.name} "
            f"leaves{_obstacle_suffix(rest, situation)}"
        )
        return _working(text, Wait(reason=text), {"bad copies": look.unrepaired})
    if look.read_mib is not None:
        text = (
            f"{names} reads all its replicas before {member.name} leaves: they will be the only "
            "ones"
        )
        return _working(text, Wait(reason=text), {"MiB read": look.read_mib}, look.eta_s)
    if look.trouble is not None:
        return _refused(
            f"{names} could not read all its replicas, and they would be the only ones "
            f"({look.trouble}): fix that, check "
            "that `sos scrub --now` finds nothing, then repeat this"
        )
    return None


def _may_miss_blobs(node: NodeId, situation: LeaderView) -> bool:
    """Return whether ``node`` may be missing a blob that a reachable member holds."""
    owed = situation.blobs_owed.get(node)
    has_all = owed is not None and owed <= (situation.unreachable_blobs or 0)
    return node not in situation.in_sync and not has_all


def _sole_holder_verdict(member: RaftMember, lost: int, situation: LeaderView) -> Verdict | None:
    """Return a verdict if an unreachable ``member`` must stay because it alone holds some blobs.

    Return None if it may be removed. Before those blobs are counted, only a member that became
    unreachable recently is kept.
    """
    node, name = NodeId(member.node), member.name
    if node in situation.connected:
        return None
    away_s = situation.unreachable_s.get(node, 0.0)
    count = situation.sole_holder_blobs.get(node)
    if count is None:
        text = f"{name} cannot be reached: the blobs that only it holds are being counted"
        is_new = away_s < situation.away_s_min and not member.leaving
        return _working(text, Wait(reason=text)) if is_new else None
    if count <= lost:
        return None
    others = [one for one, held in situation.sole_holder_blobs.items() if held and one != node]
    here = _candidate_of(situation, name)
    do = "start it" + (", and its removal goes on" if member.leaving else "")
    if here is not None:  # The node runs under a new incarnation, and may have kept its blobs.
        do = (
            f"add it again with `sos member add {name}={member.address}`, because it may have "
            "kept them"
        )
    text = (
        f"{count} blobs are only on {_names([node, *others])}, which cannot be reached: {do}; if "
        f"the disk of {name} is "
        f"lost for good, repeat this with `--lost {count}`"
    )
    if away_s < (MEMBER_GONE_S if member.leaving else situation.away_s_min):
        return _working(text, Wait(reason=text))
    return replace(_refused(text), step=Wait(reason=text))


def _may_hold_more(member: RaftMember, rest: MemberList, situation: LeaderView) -> bool:
    """Return whether ``member`` needs an inventory comparison before it is marked as leaving.

    A leaving member is no longer compared, so a replica that the catalog does not record would be
    lost with it.
    """
    is_compared = member.node in situation.blobs_owed
    is_here = member.node in situation.connected
    owed = [situation.blobs_owed.get(NodeId(node)) for node in rest.nodes]
    # A new leader has not compared any inventory yet.
    is_unknown = 0 not in owed and situation.in_sync.isdisjoint(rest.nodes)
    return is_here and not is_compared and (any(owed) or is_unknown)


def _transfer_leadership(leader: RaftMember, rest: MemberList, situation: LeaderView) -> Verdict:
    """Transfer leadership once another member has nearly caught up with the log.

    Writes are blocked during the transfer, so it must be short.
    """
    near = situation.commit_index - _NEAR_ENTRIES
    if any(situation.match_index.get(NodeId(node), -1) >= near for node in rest.voters):
        return _working(
            f"{leader.name} is the leader and transfers leadership first",
            TransferLeadership(why=f"{leader.name} is removed"),
        )
    text = (
        f"{leader.name} is the leader and transfers leadership once another member has caught up "
        "in the log"
    )
    return _working(text, Wait(reason=text))


def _finish_removal(
    member: RaftMember, rest: MemberList, lost: int, situation: LeaderView
) -> Verdict:
    """Remove a leaving member once every older blob has a write quorum among the others.

    That holds when a majority of ``rest`` is in ``situation.whole``. Blobs written after the mark
    never counted on the leaving member. A member that merely restarts is waited for. Blobs that
    only an unreachable member holds are given up only with the operator's consent (``lost``).
    """
    # Other members may have been removed since the mark.
    if len(rest.members) == 1 and (checking := _check_verdict(member, rest, situation)) is not None:
        return checking
    if situation.replication is not None:
        return _finish_restoring(member, rest, lost, situation, situation.replication)
    holding = situation.whole & rest.nodes
    if len(holding) >= rest.blob_majority:
        text = f"{member.name} is to be removed"
        return _working(text, ProposeList(members=rest, why=text))
    kept = _sole_holder_verdict(member, lost, situation)
    if kept is not None:
        return kept
    is_away = member.node not in situation.connected
    given_up = situation.sole_holder_blobs.get(NodeId(member.node), 0) if is_away else 0
    if 0 < given_up <= lost:
        text = f"{member.name} is to be removed, and with it {given_up} blobs that only it had"
        return _working(text, ProposeList(members=rest, why=text))
    behind = [NodeId(m.node) for m in rest.members if m.node not in holding]
    owed = [situation.blobs_owed.get(node) for node in behind]
    names = _names(behind)
    etas = [situation.eta_s[node] for node in behind if node in situation.eta_s]
    return _working(
        f"{names} {'gets' if len(behind) == 1 else 'get'} the blobs that would have too few "
        f"replicas without {member.name}" + _obstacle_suffix(rest, situation),
        Wait(reason=f"{member.name} is leaving; {names} must hold every blob first"),
        {"blobs owed": sum(count or 0 for count in owed)} if None not in owed else {},
        max(etas, default=None),
    )


def _finish_restoring(
    member: RaftMember, rest: MemberList, lost: int, situation: LeaderView, replication: Replication
) -> Verdict:
    """Remove a leaving member once repair has restored its replicas on the others."""
    name, replicas = member.name, replication.replicas
    text = f"the other members get the replicas of {name}"
    wait = Wait(reason=f"{name} is leaving; its blobs need {replicas} replicas elsewhere first")
    sets = replication.sets_of(NodeId(member.node))
    if sets is None:
        return _working(text, wait)
    short, stranded = restoration(
        sets,
        replicas=replicas,
        counted=_counted(rest, replication),
        compared=situation.connected.intersection(situation.blobs_owed),
        connected=situation.connected,
    )
    if not short and stranded <= lost:
        given_up = f", and with it {stranded} blobs that only it had" if stranded else ""
        text = f"{name} is to be removed{given_up}"
        return _working(text, ProposeList(members=rest, why=text))
    if stranded and (kept := _sole_holder_verdict(member, lost, situation)) is not None:
        return kept
    moving = replication.progress
    but = _obstacle_suffix(rest, situation)
    if moving is not None and moving.phase != "repair":
        moving = None
    if moving is not None and moving.last_error:
        but = but or f", but {moving.last_error}"
    eta_s = None if moving is None else moving.eta_s
    return _working(text + but, wait, {"blobs left": short + stranded}, eta_s)


def _judge_move(change: Change, situation: LeaderView) -> Verdict:
    name, address = change.name, change.address
    owner = _owner_of(address, situation, other_than=name)
    if owner is not None:
        return _refused(
            f"{address} is the address of {owner}: every member has an address of its own"
        )
    member = member_of(situation, name)
    if member is None:
        return _move_unlisted(name, address, situation)
    if member.address == address:
        if not situation.may_change:
            return _working(f"{name} is at {address}; waiting for a majority to store that")
        candidate = _candidate_of(situation, name)
        if candidate is not None and candidate.address == address and not member.leaving:
            return _done(f"{name} is at {address}, and the empty node there takes its place")
        announced = situation.relocated.get(NodeId(member.node))
        if member.node in situation.connected and (
            announced is None or announced.address == address
        ):
            return _done(f"{name} is at {address}")
        return _done(f"{name} is at {address}; start it with --listen {address}")
    if is_out_of_reach(member, address, situation):
        return _refused(
            f"{address} is an address that only its own machine reaches: name the one at which "
            "the others reach "
            f"{name}; if all run on one machine, first start it with --listen {address}"
        )
    return _working(
        f"{name} is to move to {address}",
        ProposeList(
            members=situation.members.with_member(moved(member, address)),
            why=f"{name} moves to {address}",
        ),
    )


def _move_unlisted(name: str, address: str, situation: LeaderView) -> Verdict:
    """Evaluate the move of a name that is not in the member list.

    A wiped member is briefly unlisted. It is then added at the address that it announces.
    """
    if not was_wiped(name, situation):
        return _unlisted(name, situation)
    candidate = _candidate_of(situation, name)
    if candidate is not None and candidate.address == address:
        return _done(
            f"{name} runs at {address}; it lost its disk, and is being admitted again there"
        )
    now = "is not connected" if candidate is None else f"runs at {candidate.address}"
    return _refused(
        f"{name} lost its disk, is in no list now, and {now}: start it with --listen {address}, "
        "and it is admitted "
        "there by itself"
    )


def _unlisted(name: str, situation: LeaderView) -> Verdict:
    """Refuse an unlisted name, but only after the last list is applied.

    Until then, the catalog does not show whether the name belongs to a wiped member.
    """
    if not situation.may_change:
        return _working(_BEING_APPLIED)
    return _refused(_unknown(name, situation))


def _judge_replace(change: Change, situation: LeaderView) -> Verdict:
    """Evaluate a replacement, which adds the new member in the old one's role, and removes that.

    An old member that is gone for good is removed as soon as the new one votes. Otherwise a cluster
    of three would need three of four members during the whole resync, and one more failure would
    stop it.
    """
    removal = _judge_removal(change, situation)
    is_rebuilding = was_wiped(change.name, situation)
    if member_of(situation, change.name) is None and not is_rebuilding:
        is_new_in = member_of(situation, change.new) or was_wiped(change.new, situation)
        if removal.answer.state is ChangeState.REFUSED or not is_new_in:
            return _unlisted(change.name, situation)
    old, new = member_of(situation, change.name), member_of(situation, change.new)
    if old is not None and new is not None and not _joined_to_replace(old, new, situation):
        return _refused(
            f"{new.name} is not a new member, so this would only remove {old.name}: start a new "
            "node and name that, or "
            f"`sos member remove {old.name}`"
        )
    if old is not None and old.address == change.address:
        return _refused(
            f"{change.address} is the address of {old.name}: `sos member remove {old.name}` "
            "first, then `sos member add "
            f"{change.new}={change.address}`; or, if the disk of {old.name} is lost, start the "
            f"new node as {old.name} with "
            "an empty directory, and it takes that place by itself"
        )
    role = None if old is None else old.role.permanent
    added = _judge_add(change.new, change.address, role if new is None else None, situation)
    if added.answer.state is ChangeState.REFUSED:
        return added
    # The new node may have joined by itself, with another role.
    if old and new and role and not old.leaving and new.role.permanent is not role:
        return _judge_role(new.name, role, situation)
    if added.answer.state is ChangeState.WORKING:
        is_gone = old is not None and (old.leaving or _is_gone(old, change.lost, situation))
        if is_gone and new is not None and removal.step is not None:
            return removal
        if old and new and not is_gone and old.node not in situation.connected:
            # Do not let the client give up, whatever delays the new member. The unreachable member
            # enlarges every quorum until it is removed.
            return replace(added, answer=replace(added.answer, needs_person=False))
        return added
    if removal.answer.state is ChangeState.DONE:
        lost = "" if new is None else _lost(NodeId(new.node), situation)
        left = _count(len(situation.members.members))
        back = f"; {change.name} {_REJOINS}" if is_rebuilding else ""
        return _done(
            f"{change.new} at {change.address} is a member, {change.name} is none: "
            f"{left}{lost}{back}"
        )
    if removal.answer.state is ChangeState.WORKING:
        # Show the resulting size. If the operator named an existing member by mistake, the command
        # only removes the old one.
        left = _count(sum(member is not old for member in situation.members.members))
        step = (
            f"{change.new} is a member; without {change.name} there will be {left}: "
            f"{removal.answer.step}"
        )
        return replace(removal, answer=replace(removal.answer, step=step))
    return removal


def _joined_to_replace(old: RaftMember, new: RaftMember, situation: LeaderView) -> bool:
    """Return whether ``new`` may have joined to replace ``old``, that is, whether it joined later.

    A rebuilt ``old`` has a recent join index only because of the rebuild. In that case the newest
    of the other members qualifies, if it made the number of members even.
    """
    since = situation.since_index
    new_since, old_since = since.get(NodeId(new.node)), since.get(NodeId(old.node), 0)
    members = situation.members
    if was_wiped(old.name, situation) and len(members.members) % 2 == 0:
        others = members.nodes - {old.node, new.node}
        old_since = min(
            old_since, max((since.get(NodeId(node), 0) for node in others), default=old_since)
        )
    return old.leaving or new_since is None or new_since > old_since


def _is_gone(member: RaftMember, lost: int, situation: LeaderView) -> bool:
    """Return whether ``member`` is long unreachable, or an operator has declared its disk lost."""
    away_s = situation.unreachable_s.get(NodeId(member.node), 0.0)
    return away_s >= MEMBER_GONE_S or (lost > 0 and member.node not in situation.connected)


def _judge_removal(change: Change, situation: LeaderView) -> Verdict:
    """Evaluate a removal, including that of a wiped member.

    A wiped member is briefly unlisted and rejoins automatically. It is removed after it has
    rejoined, because only then does the catalog record that an operator removed it.
    """
    name = change.name
    verdict = _judge_remove(change, situation)
    if member_of(situation, name) is not None or not was_wiped(name, situation):
        return verdict
    if _candidate_of(situation, name) is not None:
        return _working(f"{name} is being admitted again; it is removed after that{_IF_STUCK}")
    if verdict.answer.state is not ChangeState.DONE:
        return verdict
    return _done(f"{name} is not a member; it {_REJOINS}")


# --- Lookups and messages -------------------------------------------------------------------------
def member_of(situation: LeaderView, name: str) -> RaftMember | None:
    return next((member for member in situation.members.members if member.name == name), None)


def _candidate_of(situation: LeaderView, name: str) -> JoinCandidate | None:
    return next((one for one in situation.candidates.values() if one.name == name), None)


def _was_removed(name: str, situation: LeaderView) -> bool:
    return any(removal.node.partition("@")[0] == name for removal in situation.removals)


def _owner_of(address: str, situation: LeaderView, *, other_than: str) -> str | None:
    owners = (
        m.name
        for m in situation.members.members
        if address in (m.address, m.blob_address, m.s3_address)
    )
    return next((name for name in owners if name != other_than), None)


def _no_majority(rest: MemberList, situation: LeaderView) -> str | None:
    """Return why ``rest`` could not commit or would lose the write quorum, or None if it works."""
    if situation.can_commit(rest) and not situation.stops_writes(rest):
        return None
    if not situation.can_commit(rest) and rest.voters != rest.nodes:
        return situation.describe_voters(rest)
    if situation.can_commit(rest) and situation.replication is not None:
        quorum = write_quorum(rest.members, situation.replication.replicas)
        return f"{situation.describe_obstacles(rest)}, and a write needs {_count(quorum)}"
    return (
        f"{situation.describe_obstacles(rest)}, and {rest.blob_majority} of {len(rest.members)} "
        "are needed"
    )


def _obstacle_suffix(members: MemberList, situation: LeaderView) -> str:
    """Return a message suffix that names those of ``members`` that cannot accept replicas."""
    describe_obstacles = situation.describe_obstacles(members)
    return f", but {describe_obstacles}" if describe_obstacles else ""


def _two_left(situation: LeaderView) -> str:
    members = situation.members
    if len(members.voters) != 2:
        return ""
    noun = "members" if members.voters == members.nodes else "voters"
    return f". Two {noun} are left: if either fails, nothing is read or written any more"


def _margin(voters: int) -> str:
    """Return a message suffix that says how many of ``voters`` may fail."""
    spare = (voters - 1) // 2
    return f", of which {spare} may fail" if spare else ", and stops if a voter fails"


def _count(members: int) -> str:
    return "1 member" if members == 1 else f"{members} members"


def _names(nodes: list[NodeId]) -> str:
    return ", ".join(node.partition("@")[0] for node in nodes)


def _lost(node: NodeId, situation: LeaderView) -> str:
    """Return a message suffix about the blobs that ``node`` lacks and no member can supply."""
    count = situation.blobs_lost.get(node)
    if not count:
        return ""
    return f"; it lacks {count} blobs that no member has a good copy of: `sos scrub` lists them"


def _unknown(name: str, situation: LeaderView) -> str:
    """Return the reason for refusing a name that is not in the member list."""
    candidate = _candidate_of(situation, name)
    if candidate is not None:
        return (
            f"{name} at {candidate.address} only waits to be admitted: `sos member add "
            f"{name}={candidate.address}` adds it; "
            "else stop it, or start it with another --listen"
        )
    names = ", ".join(member.name for member in situation.members.members)
    if _was_removed(name, situation):
        return f"{name} was removed; members are {names}: `sos member add` adds a node"
    return f"unknown member {name}; members are {names}"


def _working(
    step_text: str,
    step: Step | None = None,
    progress: Mapping[str, int] | None = None,
    eta_s: float | None = None,
) -> Verdict:
    return Verdict(
        answer=ChangeResponse(
            state=ChangeState.WORKING, step=step_text, progress=progress or {}, eta_s=eta_s
        ),
        step=step,
    )


def _stuck(step_text: str, step: Wait | None = None) -> Verdict:
    answer = ChangeResponse(state=ChangeState.WORKING, step=step_text, needs_person=True)
    return Verdict(answer=answer, step=step)


def _done(reason: str) -> Verdict:
    return Verdict(answer=ChangeResponse(state=ChangeState.DONE, reason=reason))


def _refused(reason: str) -> Verdict:
    return Verdict(answer=ChangeResponse(state=ChangeState.REFUSED, reason=reason))


def leaving_of(situation: LeaderView) -> RaftMember | None:
    return next((member for member in situation.members.members if member.leaving), None)
