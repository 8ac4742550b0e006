"""Converts the member list between the forms of the catalog, Raft and the gateways."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from sos.catalog.schema import model
from sos.catalog.schema.model import NodeId
from sos.link.protocol import MemberState
from sos.raft.member_list import MemberList, RaftMember


def to_raft_list(members: Sequence[model.Member], *, epoch: int = 0) -> MemberList:
    """Convert the catalog's members to Raft's list, which is sorted by node id."""
    rows = [
        RaftMember(
            node=member.node,
            address=member.address,
            blob_address=member.blob_address,
            s3_address=member.s3_address,
            leaving=member.leaving,
            role=member.role,
        )
        for member in members
    ]
    return MemberList(members=tuple(sorted(rows, key=lambda row: row.node)), epoch=epoch)


def member_states(
    members: MemberList, *, own: NodeId, connected: Collection[str]
) -> tuple[MemberState, ...]:
    """Convert Raft's list for the gateways. The local node always counts as reachable."""
    return tuple(
        MemberState(
            node=NodeId(member.node),
            name=member.name,
            address=member.address,
            blob_address=member.blob_address,
            s3_address=member.s3_address,
            is_reachable=member.node == own or member.node in connected,
            is_voter=member.is_voter,
            is_leaving=member.leaving,
        )
        for member in members.members
    )
