"""Sample members, as a gateway sees them."""

from types import SimpleNamespace
from typing import cast

from sos.catalog.schema.model import NodeId
from sos.link.client import CoreLink
from sos.link.protocol import MemberState, NodeState
from sos.service.replicas.peers import MemberAddresses


def member(node: NodeId) -> MemberState:
    """Return a reachable voter."""
    name = node.partition("@")[0]
    return MemberState(
        node=node,
        address=f"{name}:1",
        blob_address=f"{name}:2",
        s3_address=f"{name}:3",
        is_reachable=True,
    )


def addresses_of(*nodes: NodeId) -> MemberAddresses:
    """Return an address lookup for a fixed member list."""
    link = SimpleNamespace(state=NodeState(members=tuple(map(member, nodes))))
    return MemberAddresses(cast(CoreLink, link))
