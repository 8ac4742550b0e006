"""Network faults through SOS's own TCP proxies, for runs without root and namespaces.

This is weaker than ``wires``, which can also drop, retransmit and reorder packets.
"""

from collections.abc import Iterable

from sos.tools.checkers.prove.links import LinkProxy, Links
from tests.support.faults.links import Direction, NetworkFault, UnsupportedFault

__all__ = ["LinkProxy", "Links", "Proxies"]


class Proxies(Links):
    """TCP proxies between the nodes of a test cluster."""

    def lose(self, directions: Iterable[Direction], *, percent: int) -> NetworkFault:
        del directions, percent
        raise UnsupportedFault("a TCP proxy cannot drop packets")
