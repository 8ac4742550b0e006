"""Decides whether a membership change is safe, its next step, and the response to it. Pure.

A change describes a desired state. The current leader derives the next step from the effective
member list each time, so a change survives the loss of the client, of the node that it contacted,
or of the leader. Repeating a completed change is harmless. See docs/internals/raft.md.

`sos member replace` adds the new member, waits until it is in sync, and then removes the old one.
If the old member has been unreachable for 60 seconds, or is unreachable and `--lost` is given, its
removal starts as soon as the new one votes. Otherwise it would enlarge every quorum for the whole
resync. The new member must have joined after the old one, so that a mistyped name cannot shrink the
cluster.
"""

from copy import replace
from typing import Final

from sos.base.names.roles import Role
from sos.catalog.schema.model import Member, NodeId
from sos.cluster.membership.addition import after_rebalancing, evaluate_addition
from sos.cluster.membership.addresses import is_out_of_reach, moved
from sos.cluster.membership.change_types import Action, Change, ChangeState
from sos.cluster.membership.promotion import (
    LeaderView,
    ProposeList,
    TransferLeadership,
    Wait,
    was_wiped,
)
from sos.cluster.membership.removal import evaluate_removal
from sos.cluster.membership.role_change import Refusal, change_role
from sos.cluster.membership.verdicts import (
    BEING_APPLIED,
    IF_STUCK,
    MEMBER_GONE_S,
    ROLE_NAMES,
    Verdict,
    candidate_of,
    count_members,
    done,
    lost_blobs_suffix,
    member_of,
    owner_of,
    refused,
    stuck,
    unknown_text,
    working,
)

_REJOINS: Final = "lost its disk, and started again it comes back by itself"


def evaluate_change(change: Change, situation: LeaderView) -> Verdict:
    """Return the state of ``change`` and its next step."""
    verdict = _judge(change, situation)
    if isinstance(verdict.step, ProposeList | TransferLeadership) and not situation.may_change:
        wait = Wait(reason=f"{change} continues once the last change is stored")
        return replace(verdict, step=wait)
    return verdict


def _judge(change: Change, situation: LeaderView) -> Verdict:
    if change.action is Action.ADD:
        added = evaluate_addition(change.name, change.address, change.role, situation)
        return after_rebalancing(added, situation)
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
        if was_wiped(name, situation) and candidate_of(situation, name) is not None:
            return stuck(f"{name} is being admitted again; its role changes after that")
        return _unlisted(name, situation)
    if member.role is role:
        if not situation.may_change:
            return working(BEING_APPLIED)
        voters = len(situation.members.voters)
        count = "1 voter" if voters == 1 else f"{voters} voters"
        return done(
            f"{name} is {ROLE_NAMES[role]}; the cluster has {count}{_tolerance_suffix(voters)}"
        )
    step = change_role(member, role, situation)
    if isinstance(step, Refusal):
        return refused(step.reason) if situation.may_change else working(BEING_APPLIED)
    if isinstance(step, Wait):
        return stuck(step.reason, step) if step.needs_operator else working(step.reason, step)
    return working(step.why, step)


def _judge_move(change: Change, situation: LeaderView) -> Verdict:
    name = change.name
    address = change.address
    owner = owner_of(address, situation, other_than=name)
    if owner is not None:
        return refused(
            f"{address} is the address of {owner}: every member has an address of its own"
        )
    member = member_of(situation, name)
    if member is None:
        return _move_unlisted(name, address, situation)
    if member.address == address:
        if not situation.may_change:
            return working(f"{name} is at {address}; waiting for a majority to store that")
        candidate = candidate_of(situation, name)
        if candidate is not None and candidate.address == address and not member.leaving:
            return done(f"{name} is at {address}, and the empty node there takes its place")
        announced = situation.relocated.get(NodeId(member.node))
        if member.node in situation.connected and (
            announced is None or announced.address == address
        ):
            return done(f"{name} is at {address}")
        return done(f"{name} is at {address}; start it with --listen {address}")
    if is_out_of_reach(member, address, situation):
        return refused(
            f"{address} is an address that only its own machine reaches: name the one at which "
            "the others reach "
            f"{name}; if all run on one machine, first start it with --listen {address}"
        )
    return working(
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
    candidate = candidate_of(situation, name)
    if candidate is not None and candidate.address == address:
        return done(
            f"{name} runs at {address}; it lost its disk, and is being admitted again there"
        )
    now = "is not connected" if candidate is None else f"runs at {candidate.address}"
    return refused(
        f"{name} lost its disk, is in no list now, and {now}: start it with --listen {address}, "
        "and it is admitted "
        "there by itself"
    )


def _unlisted(name: str, situation: LeaderView) -> Verdict:
    """Refuse an unlisted name, but only after the last list is applied.

    Until then, the catalog does not show whether the name belongs to a wiped member.
    """
    if not situation.may_change:
        return working(BEING_APPLIED)
    return refused(unknown_text(name, situation))


def _judge_replace(change: Change, situation: LeaderView) -> Verdict:
    """Evaluate a replacement: add the new member with the old member's role, then remove the old.

    An old member that is gone for good is removed as soon as the new member votes. Otherwise a
    cluster of three would need three of four members during the whole resync, and one more failure
    would stop it.
    """
    removal = _judge_removal(change, situation)
    is_rebuilding = was_wiped(change.name, situation)
    if member_of(situation, change.name) is None and not is_rebuilding:
        has_new_joined = member_of(situation, change.new) or was_wiped(change.new, situation)
        if removal.answer.state is ChangeState.REFUSED or not has_new_joined:
            return _unlisted(change.name, situation)
    old = member_of(situation, change.name)
    new = member_of(situation, change.new)
    if old is not None and new is not None and not _joined_to_replace(old, new, situation):
        return refused(
            f"{new.name} is not a new member, so this would only remove {old.name}: start a new "
            "node and name that, or "
            f"`sos member remove {old.name}`"
        )
    if old is not None and old.address == change.address:
        return refused(
            f"{change.address} is the address of {old.name}: `sos member remove {old.name}` "
            "first, then `sos member add "
            f"{change.new}={change.address}`; or, if the disk of {old.name} is lost, start the "
            f"new node as {old.name} with "
            "an empty directory, and it takes that place by itself"
        )
    role = None if old is None else old.role.permanent
    added = evaluate_addition(change.new, change.address, role if new is None else None, situation)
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
            # Keep the client waiting, even if the new member needs an operator. The unreachable
            # member enlarges every quorum until it is removed, and the request expires without the
            # client.
            return replace(added, answer=replace(added.answer, needs_operator=False))
        return added
    if removal.answer.state is ChangeState.DONE:
        lost_note = "" if new is None else lost_blobs_suffix(NodeId(new.node), situation)
        remaining = count_members(len(situation.members.members))
        rejoin_note = f"; {change.name} {_REJOINS}" if is_rebuilding else ""
        return done(
            f"{change.new} at {change.address} is a member, {change.name} is none: "
            f"{remaining}{lost_note}{rejoin_note}"
        )
    if removal.answer.state is ChangeState.WORKING:
        # Show the resulting size. If the operator named an existing member by mistake, the command
        # only removes the old one.
        remaining = count_members(sum(member is not old for member in situation.members.members))
        step = (
            f"{change.new} is a member; without {change.name} there will be {remaining}: "
            f"{removal.answer.step}"
        )
        return replace(removal, answer=replace(removal.answer, step=step))
    return removal


def _joined_to_replace(old: Member, new: Member, situation: LeaderView) -> bool:
    """Return whether ``new`` may have joined to replace ``old``, that is, whether it joined later.

    If ``old`` was wiped and rebuilt, its join index is recent and proves nothing. ``new`` then also
    qualifies if it joined after all the other members and made the number of members even.
    """
    since = situation.since_index
    new_since = since.get(NodeId(new.node))
    old_since = since.get(NodeId(old.node), 0)
    members = situation.members
    if was_wiped(old.name, situation) and len(members.members) % 2 == 0:
        others = members.nodes - {old.node, new.node}
        old_since = min(
            old_since, max((since.get(NodeId(node), 0) for node in others), default=old_since)
        )
    return old.leaving or new_since is None or new_since > old_since


def _is_gone(member: Member, lost: int, situation: LeaderView) -> bool:
    """Return whether ``member`` is long unreachable, or an operator has declared its disk lost."""
    away_s = situation.unreachable_s.get(NodeId(member.node), 0.0)
    return away_s >= MEMBER_GONE_S or (lost > 0 and member.node not in situation.connected)


def _judge_removal(change: Change, situation: LeaderView) -> Verdict:
    """Evaluate a removal, including that of a wiped member.

    A wiped member is briefly unlisted and rejoins automatically. It is removed after it has
    rejoined, because only then does the catalog record that an operator removed it.
    """
    name = change.name
    verdict = evaluate_removal(change, situation)
    if member_of(situation, name) is not None or not was_wiped(name, situation):
        return verdict
    if candidate_of(situation, name) is not None:
        return working(f"{name} is being admitted again; it is removed after that{IF_STUCK}")
    if verdict.answer.state is not ChangeState.DONE:
        return verdict
    return done(f"{name} is not a member; it {_REJOINS}")


def _tolerance_suffix(voters: int) -> str:
    """Return a message suffix that says how many of ``voters`` may fail."""
    spare = (voters - 1) // 2
    return f", of which {spare} may fail" if spare else ", and stops if a voter fails"
