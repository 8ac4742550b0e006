"""Sample members, as a gateway sees them."""

from sos.catalog.schema.model import NodeId
from sos.link.protocol import MemberState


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
