"""Where a node says that the others reach it: the member list may know better than its command line. Pure.

    own = OwnAddress(config.node)
    own.compare("10.0.0.1:7000", is_member=True, is_alone=False)  # as the list has it
    own.node, own.blob

A command line stays as it was when a member moves, or names one machine in two ways, as host and as address.
"""

from __future__ import annotations

from sos.config.model import ANY_HOSTS, NodeConfig, parse_address, reached_at


class OwnAddress:
    """Of one process; what its list said last."""

    def __init__(self, config: NodeConfig) -> None:
        own = [seed.address for seed in config.seeds if seed.name == config.name]
        self._names = {str(address) for address in (config.address, *own)}
        self._listen = config.blob_listen
        self._is_anywhere = config.listen.host in ANY_HOSTS
        self._is_agreed = False
        self.node = self._started = str(config.address)

    def compare(self, listed: str, *, is_member: bool, is_alone: bool) -> None:
        """The list has this node's name at ``listed``. ``is_member``: also its incarnation; ``is_alone``: only that.

        An empty node takes only an address of its own command line: by that a second machine with the same name
        is told apart (protocols.md 1.6). A member that agreed once follows `sos member move`, which may come first,
        and so does one that listens at every address of its machine: the others know best by which they reach it.
        """
        follows = self._is_agreed or (self._is_anywhere and not is_alone)
        if listed in self._names or (is_member and follows):
            self.node, self._is_agreed = listed, True

    def started_at(self, listed: str) -> str:
        """Where its command line has it: ``listed``, unless that is certainly elsewhere."""
        return listed if self._is_anywhere or listed in self._names else self._started

    @property
    def blob(self) -> str:
        """Where it takes blobs."""
        return str(reached_at(self._listen, parse_address(self.node).host))
