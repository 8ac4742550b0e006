"""Decides the next step in promoting a storage node or demoting a voter. Pure.

One entry changes one role, so Raft sees one voter added or removed. Blobs are not affected, because
every member stores them. See docs/internals/raft.md, "Roles".
"""

from typing import Final

from msgspec import Struct

from sos.base.names.node_id import name_of
from sos.base.names.roles import Role
from sos.catalog.schema.model import Member, NodeId
from sos.cluster.membership.promotion import (
    LeaderView,
    ProposeList,
    Step,
    TransferLeadership,
    Wait,
    returning_role,
)
from sos.cluster.time.clocks import unchecked_clocks
from sos.raft.member_list import MemberList

# A node that is further behind would stall the commits that need it.
_NEAR_ENTRIES: Final = 1000


class Refusal(Struct, frozen=True, kw_only=True):
    """The role change is not safe now, and waiting is unlikely to help."""

    reason: str


def change_role(member: Member, role: Role, situation: LeaderView) -> Step | Refusal:
    """Return the next step that gives ``member`` a ``role`` that it does not have yet."""
    if member.leaving:
        return Refusal(
            reason=f"{member.name} is leaving: `sos member add {member.name}={member.address}` "
            "cancels that"
        )
    proposed = situation.members.with_role(member, role)
    if role is Role.STORAGE:
        return _demote(member, proposed, situation)
    return _promote(member, proposed, situation)


def demote_temporary_voter(situation: LeaderView) -> Step | None:
    """Return the step that demotes one temporary voter, or None if no such step is safe.

    `sos recover` makes the surviving storage nodes temporary voters. Unreachable nodes are demoted
    first, because they only enlarge the quorum. The leader is demoted last.
    """
    temporary = [
        member for member in situation.members.members if member.role is Role.TEMPORARY_VOTER
    ]
    temporary.sort(
        key=lambda member: (member.node in situation.connected, member.node == situation.leader)
    )
    steps = (change_role(member, Role.STORAGE, situation) for member in temporary)
    actions = (step for step in steps if isinstance(step, ProposeList | TransferLeadership))
    return next(actions, None) if situation.may_change else None


def _promote(member: Member, proposed: MemberList, situation: LeaderView) -> Step | Refusal:
    name = member.name
    node = NodeId(member.node)
    if node not in situation.connected:
        return Wait(reason=f"{name} cannot be reached, so it could not vote", needs_operator=True)
    if node in situation.disk_full:
        return Refusal(reason=f"the disk of {name} is full, so it could not store log entries")
    if not situation.can_commit(proposed):
        return _no_quorum(f"with {name} as a voter", proposed, situation)
    if node != situation.leader and not _is_near(node, situation):
        transfer = situation.snapshot_transfers.get(node)
        entries = f"{situation.match_index.get(node, 0)} of {situation.commit_index} log entries"
        return Wait(reason=f"{name} catches up before it votes: {transfer or entries}")
    return ProposeList(members=proposed, why=f"{name} is to become a voter")


def _demote(member: Member, proposed: MemberList, situation: LeaderView) -> Step | Refusal:
    name = member.name
    if not proposed.voters:
        return Refusal(reason=f"{name} is the last voter: `sos member promote` another node first")
    if not situation.can_commit(proposed):
        return _no_quorum(f"without the vote of {name}", proposed, situation)
    if ahead := unchecked_clocks(situation.clocks_ms, situation.members, proposed):
        return Refusal(
            reason=f"the clock of {', '.join(name_of(node) for node in ahead)} is more "
            f"than 15 minutes ahead: without the vote of {name}, lifecycle rules and locks would "
            "go by the later time; set the clock that is wrong"
        )
    # A wiped voter is in no list until it is readmitted, so this demotion could leave fewer voters
    # than the operator intends.
    listed = {other.name for other in situation.members.members}
    for candidate in situation.candidates.values():
        if candidate.name not in listed and returning_role(candidate.name, situation) is Role.VOTER:
            return Wait(
                reason=f"{candidate.name} lost its disk and is being admitted again; {name} is "
                "demoted after that"
            )
    if member.node != situation.leader:
        return ProposeList(members=proposed, why=f"{name} is to become a storage node")
    if any(_is_near(NodeId(node), situation) for node in proposed.voters):
        return TransferLeadership(why=f"{name} is the leader and transfers leadership first")
    return Wait(
        reason=f"{name} is the leader and transfers leadership once another voter has caught up"
    )


def _is_near(node: NodeId, situation: LeaderView) -> bool:
    match_index = situation.match_index.get(node, 0)
    return match_index > 0 and situation.commit_index - match_index <= _NEAR_ENTRIES


def _no_quorum(condition: str, proposed: MemberList, situation: LeaderView) -> Refusal:
    return Refusal(
        reason=f"{condition} no majority would work: {situation.describe_voters(proposed)}"
    )
