"""The network of links where there are no network namespaces (not root): the product's own TCP proxies.

Weaker than ``wires``: packets are lost, sent again and out of order only on real links.
"""

from __future__ import annotations

from collections.abc import Iterable

from sos.tools.prove.links import LinkProxy, Links
from tests.support.faults.links import Direction, NetworkFault, NotPossibleHere

__all__ = ["LinkProxy", "Links", "Proxies"]


class Proxies(Links):
    """Between the nodes of a test cluster."""

    def lose(self, directions: Iterable[Direction], *, percent: int) -> NetworkFault:
        del directions, percent
        raise NotPossibleHere("a proxy has no packets to lose")
