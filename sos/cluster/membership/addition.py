"""The rules for adding a member. Pure."""

from copy import replace
from typing import Final

from sos.base.limits import MIB
from sos.base.names.roles import Role
from sos.catalog.schema.model import Member, NodeId
from sos.cluster.membership.addresses import move_advice
from sos.cluster.membership.change_types import ChangeState
from sos.cluster.membership.promotion import (
    LeaderView,
    ProposeList,
    Wait,
    promote,
    remove_old_incarnation,
)
from sos.cluster.membership.verdicts import (
    MEMBER_GONE_S,
    ROLE_NAMES,
    Verdict,
    candidate_of,
    done,
    lost_blobs_suffix,
    member_of,
    names_of,
    obstacle_suffix,
    owner_of,
    refused,
    stuck,
    working,
)
from sos.raft.member_list import MemberList

# `sos member add` stops waiting for a rebalancing that has been blocked for this long.
_BLOCKED_S: Final = 15.0


def evaluate_addition(name: str, address: str, role: Role | None, situation: LeaderView) -> Verdict:
    owner = owner_of(address, situation, other_than=name)
    if owner is not None:
        return refused(
            f"{address} is the address of {owner}: every member has an address of its own"
        )
    member = member_of(situation, name)
    if member is not None and role not in (None, member.role.permanent):
        command = "promote" if role is Role.VOTER else "demote"
        return refused(
            f"{name} is already a member, as {ROLE_NAMES[member.role.permanent]}: "
            f"`sos member {command} {name}` changes its role"
        )
    if member is not None:
        return _judge_listed(member, address, situation)
    candidate = candidate_of(situation, name)
    if candidate is None:
        return _judge_absent(name, address, situation)
    if candidate.address != address:
        return refused(f"{name} says that its address is {candidate.address}, not {address}")
    step = promote(candidate, situation, role)
    if isinstance(step, ProposeList):
        return working(f"{name} is to become a member", step)
    assert isinstance(step, Wait)
    if step.needs_operator:
        return stuck(step.reason, step)
    transfer = situation.snapshot_transfers.get(candidate.node)
    eta_s = situation.eta_s.get(candidate.node) if transfer is None else transfer.eta_s
    return working(step.reason, step, eta_s=eta_s)


def after_rebalancing(added: Verdict, situation: LeaderView) -> Verdict:
    """Keep a finished addition open while replicas move to the new member."""
    is_done = added.answer.state is ChangeState.DONE
    if not is_done or not situation.is_rebalancing:
        return added
    joined = added.answer.reason
    move_progress = situation.progress
    if move_progress is None:
        return working(f"{joined}; rebalancing starts")
    if move_progress.last_error and move_progress.stalled_s >= _BLOCKED_S:
        return done(f"{joined}; rebalancing continues later: {move_progress.last_error}")
    progress = {
        "blobs left": move_progress.blobs_total - move_progress.blobs_done,
        "MiB copied": move_progress.bytes_done // MIB,
    }
    earlier_phase = (
        "" if move_progress.phase == "rebalance" else f", after the {move_progress.phase}"
    )
    return working(
        f"{joined}; rebalancing{earlier_phase}", progress=progress, eta_s=move_progress.eta_s
    )


def _judge_absent(name: str, address: str, situation: LeaderView) -> Verdict:
    """Evaluate the addition of a node that is not connected. The leader dials it to learn why."""
    where = f"{name} at {address}"
    absent = situation.absent.get(name)
    if absent is None or absent.address != address:
        return stuck(f"waiting for {where} to connect")
    if absent.is_permanent:
        return refused(f"{where}: {absent.why}")
    return stuck(f"waiting for {where} to connect: {absent.why}")


def _judge_listed(member: Member, address: str, situation: LeaderView) -> Verdict:
    """Evaluate the addition of a node that is already in the member list."""
    name = member.name
    node = NodeId(member.node)
    if member.address != address:
        return refused(
            f"{name} is a member with the address {member.address}, not {address}: "
            f"{move_advice(member, address)}"
        )
    if member.leaving:
        step = ProposeList(
            members=situation.members.with_member(replace(member, leaving=False)),
            why=f"{name} stays",
        )
        return working(f"{name} is to stay: its removal is being cancelled", step)
    if node in situation.in_sync and situation.may_change:
        if node in situation.awaiting_fragments:
            return _judge_fragments(member, situation)
        return done(
            f"{name} at {address} is a member and in sync{lost_blobs_suffix(node, situation)}"
        )
    if node not in situation.connected:
        return stuck(_why_unreachable(member, situation))
    missing = situation.blobs_missing.get(node)
    obstacle = obstacle_suffix(MemberList(members=(member,)), situation)
    text = f"{name} is a member and {'gets the blobs' if missing else 'catches up'}{obstacle}"
    if node in situation.disk_full or (missing and node in situation.disk_low):
        return stuck(text + _stopped_writes(member, situation))
    if node in situation.failing:
        return stuck(f"{name} is a member, but its resync keeps failing: {situation.failing[node]}")
    if missing is None:
        text = f"{name} is a member; its blobs are compared, and it gets what it lacks{obstacle}"
        return working(text, eta_s=situation.eta_s.get(node))
    holders = [holder for holder, held in situation.census.held.items() if held]
    if holders and missing == situation.census.unreachable:
        text = (
            f"{name} is a member; it lacks {missing} blobs until {names_of(holders)} can be reached"
        )
        silent_s = min(situation.unreachable_s.get(holder, 0.0) for holder in holders)
        return done(text) if silent_s >= MEMBER_GONE_S and situation.may_change else working(text)
    progress = {"blobs owed": missing} if missing else {}
    return working(text, progress=progress, eta_s=situation.eta_s.get(node))


def _judge_fragments(member: Member, situation: LeaderView) -> Verdict:
    """Wait for the fragments of a member that has its replicas, unless repair is blocked."""
    joined = f"{member.name} at {member.address} is a member"
    move_progress = situation.progress
    if move_progress and move_progress.last_error and move_progress.stalled_s >= _BLOCKED_S:
        return done(f"{joined}, but still lacks fragments: {move_progress.last_error}")
    return working(
        f"{joined} and gets its fragments", eta_s=move_progress.eta_s if move_progress else None
    )


def _stopped_writes(new: Member, situation: LeaderView) -> str:
    """Return a message suffix if writes have lost their quorum only because ``new`` was added."""
    members = situation.members
    if situation.has_write_quorum(members) or not situation.has_write_quorum(
        members.without(new.node)
    ):
        return ""
    return (
        f"; writes are refused while {situation.describe_obstacles(members)}: free disk space, or "
        f"`sos member remove {new.name}`"
    )


def _why_unreachable(member: Member, situation: LeaderView) -> str:
    """Explain why ``member`` is not connected. An empty node may be running under its name."""
    candidate = candidate_of(situation, member.name)
    if candidate is None:
        return f"{member.name} is a member; waiting for it to connect"
    step = remove_old_incarnation(member, candidate, situation)
    return step.reason if isinstance(step, Wait) else step.why
