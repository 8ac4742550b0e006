"""Members, candidates and a leader's view of them, for tests of the membership rules."""

from typing import Any

from sos.catalog.schema.model import Member, NodeId
from sos.cluster.membership.change_types import Action, Change
from sos.cluster.membership.promotion import LeaderView
from sos.cluster.peers.join_candidates import JoinCandidate
from sos.raft.member_list import MemberList


def node_id(name: str) -> NodeId:
    return NodeId(f"{name}@{name.encode().hex():0>16}")


def named_member(name: str, *, leaving: bool = False) -> Member:
    number = int(name[1:])
    return Member(
        node=node_id(name),
        address=f"10.0.0.{number}:7000",
        blob_address=f"10.0.0.{number}:7001",
        s3_address=f"10.0.0.{number}:9000",
        leaving=leaving,
    )


def member_list(*names: str, leaving: str = "") -> MemberList:
    return MemberList(members=tuple(named_member(name, leaving=name == leaving) for name in names))


def leader_view(*names: str, leader: str = "n1", leaving: str = "", **more: Any) -> LeaderView:
    nodes = frozenset(map(node_id, names))
    given: dict[str, Any] = {
        "leader": node_id(leader),
        "members": member_list(*names, leaving=leaving),
        "may_change": True,
        "commit_index": 100,
        "connected": nodes,
        "in_sync": nodes,
    }
    return LeaderView(**given | more)


def learner(name: str, *, asks: bool = False) -> dict[str, Any]:
    """Return a learner that has the whole log."""
    member = named_member(name)
    candidate = JoinCandidate(
        node=node_id(name),
        address=member.address,
        blob_address=member.blob_address,
        s3_address=member.s3_address,
        requests_promotion=asks,
        version="1",
    )
    connected = frozenset(map(node_id, ("n1", "n2", "n3", name)))
    return {
        "candidates": {candidate.node: candidate},
        "learners": frozenset({candidate.node}),
        "match_index": {candidate.node: 100},
        "connected": connected,
        "in_sync": connected,
    }


def replacement(old: str, new: str, *, lost: int = 0) -> Change:
    return Change(
        action=Action.REPLACE, name=old, new=new, address=named_member(new).address, lost=lost
    )
