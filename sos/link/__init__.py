"""The link: the Unix socket between a gateway process and the core process of the same node.

The gateway sends proposals, read barriers and replica reports. The core sends results, the node's
state and jobs. ``propose`` ends with the stored result of its own request id, ``Unavailable`` (not
applied) or ``OutcomeUnknown``. ``barrier`` is answered only by a round that started after the call.
The package knows neither Raft nor the meaning of commands.

Read ``client`` (the gateway's end) first, then ``pending`` (its retry rules), ``server`` (the
core's end) and ``protocol`` (the frames).
"""

from sos.link.client import CoreLink
from sos.link.protocol import Barrier, MemberState, NodeState, ProtocolError
from sos.link.server import GatewayConnection, LinkHandler, LinkServer

__all__ = [
    "Barrier",
    "CoreLink",
    "GatewayConnection",
    "LinkHandler",
    "LinkServer",
    "MemberState",
    "NodeState",
    "ProtocolError",
]
