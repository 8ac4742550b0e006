"""Members as a gateway is told of them."""

from __future__ import annotations

from types import SimpleNamespace
from typing import cast

from sos.catalog.schema.model import NodeId
from sos.link.protocol import MemberState, NodeState
from sos.service.catalog_client import CatalogLink
from sos.service.peers import MemberAddresses


def member(node: NodeId) -> MemberState:
    """A voter within reach."""
    name = node.partition("@")[0]
    return MemberState(
        node=node,
        name=name,
        address=f"{name}:1",
        blob_address=f"{name}:2",
        s3_address=f"{name}:3",
        is_reachable=True,
        is_voter=True,
    )


def addresses_of(*nodes: NodeId) -> MemberAddresses:
    """Of a list that never changes."""
    link = SimpleNamespace(state=NodeState(members=tuple(map(member, nodes))))
    return MemberAddresses(cast(CatalogLink, link))
