"""The verdict on a membership change, and the lookups and messages that the rules share. Pure."""

from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from sos.base.names.node_id import name_of
from sos.base.names.roles import Role
from sos.catalog.schema.model import Member, NodeId
from sos.cluster.membership.change_types import ChangeResponse, ChangeState
from sos.cluster.membership.promotion import LeaderView, Step, Wait
from sos.cluster.peers.join_candidates import JoinCandidate
from sos.raft.member_list import MemberList

MEMBER_GONE_S: Final = 60.0  # A member that is unreachable for this long is not merely restarting.
IF_STUCK: Final = "; if `sos doctor` shows that it cannot be admitted, fix that, or stop it"
BEING_APPLIED: Final = "the last change of members is being applied"
ROLE_NAMES: Final = {Role.VOTER: "a voter", Role.STORAGE: "a storage node"}


class Verdict(Struct, frozen=True, kw_only=True):
    """The response to a change and the leader's next step, which is None if there is none."""

    answer: ChangeResponse
    step: Step | None = None


def member_of(situation: LeaderView, name: str) -> Member | None:
    return next((member for member in situation.members.members if member.name == name), None)


def candidate_of(situation: LeaderView, name: str) -> JoinCandidate | None:
    return next(
        (candidate for candidate in situation.candidates.values() if candidate.name == name), None
    )


def was_removed(name: str, situation: LeaderView) -> bool:
    return any(name_of(removal.node) == name for removal in situation.removals)


def owner_of(address: str, situation: LeaderView, *, other_than: str) -> str | None:
    """Return the name of a member, except ``other_than``, that uses ``address`` for any port."""
    owners = (
        member.name
        for member in situation.members.members
        if address in (member.address, member.blob_address, member.s3_address)
    )
    return next((name for name in owners if name != other_than), None)


def obstacle_suffix(members: MemberList, situation: LeaderView) -> str:
    """Return a message suffix that names those of ``members`` that cannot accept replicas."""
    obstacles = situation.describe_obstacles(members)
    return f", but {obstacles}" if obstacles else ""


def count_members(members: int) -> str:
    return "1 member" if members == 1 else f"{members} members"


def names_of(nodes: list[NodeId]) -> str:
    return ", ".join(name_of(node) for node in nodes)


def lost_blobs_suffix(node: NodeId, situation: LeaderView) -> str:
    """Return a message suffix about the blobs that ``node`` lacks and no member can supply."""
    count = situation.blobs_lost.get(node)
    if not count:
        return ""
    return f"; it lacks {count} blobs that no member has a good copy of: `sos scrub` lists them"


def unknown_text(name: str, situation: LeaderView) -> str:
    """Return the reason for refusing a name that is not in the member list."""
    candidate = candidate_of(situation, name)
    if candidate is not None:
        return (
            f"{name} at {candidate.address} only waits to be admitted: `sos member add "
            f"{name}={candidate.address}` adds it; "
            "else stop it, or start it with another --listen"
        )
    names = ", ".join(member.name for member in situation.members.members)
    if was_removed(name, situation):
        return f"{name} was removed; members are {names}: `sos member add` adds a node"
    return f"unknown member {name}; members are {names}"


def working(
    step_text: str,
    step: Step | None = None,
    progress: Mapping[str, int] | None = None,
    eta_s: float | None = None,
) -> Verdict:
    """Return the verdict for a change that is in progress."""
    return Verdict(
        answer=ChangeResponse(
            state=ChangeState.WORKING, step=step_text, progress=progress or {}, eta_s=eta_s
        ),
        step=step,
    )


def stuck(step_text: str, step: Wait | None = None) -> Verdict:
    """Return the verdict for a change that cannot continue until an operator acts."""
    answer = ChangeResponse(state=ChangeState.WORKING, step=step_text, needs_operator=True)
    return Verdict(answer=answer, step=step)


def done(reason: str) -> Verdict:
    return Verdict(answer=ChangeResponse(state=ChangeState.DONE, reason=reason))


def refused(reason: str) -> Verdict:
    return Verdict(answer=ChangeResponse(state=ChangeState.REFUSED, reason=reason))


def leaving_of(situation: LeaderView) -> Member | None:
    """Return the member that is marked as leaving, if any."""
    return next((member for member in situation.members.members if member.leaving), None)
