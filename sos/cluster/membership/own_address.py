"""Chooses the address that this node advertises to its peers. Pure.

    own = OwnAddress(config.node)
    own.compare("10.0.0.1:7000", is_member=True, is_alone=False)  # The listed address.
    own.node, own.blob

The member list can be more accurate than the command line. The command line does not change when a
member is moved, and it may name one machine both by host name and by IP address.
"""

from sos.config.model import NodeConfig
from sos.net.address import ANY_HOSTS, parse_address, reachable_address


class OwnAddress:
    """The addresses that this process advertises, given the latest member list."""

    def __init__(self, config: NodeConfig) -> None:
        own = [seed.address for seed in config.seeds if seed.name == config.name]
        self._configured_addresses = {str(address) for address in (config.address, *own)}
        self._listen = config.blob_listen
        self._listens_on_wildcard = config.listen.host in ANY_HOSTS
        self._has_matched_list = False
        self.node = self._configured_address = str(config.address)

    def compare(self, listed: str, *, is_member: bool, is_alone: bool) -> None:
        """Adopt ``listed``, the member list's address for this node's name, if that is safe.

        ``is_member`` means that the list also has this node's incarnation, and ``is_alone`` that it
        has no other member.

        An empty node adopts only an address from its own command line, which distinguishes it from
        a second machine with the same name. A member whose address has matched the list once
        follows `sos member move`, because the move may precede the restart. A member that listens
        on a wildcard address follows the list too, because its peers know best how they reach it.
        """
        follows_list = self._has_matched_list or (self._listens_on_wildcard and not is_alone)
        if listed in self._configured_addresses or (is_member and follows_list):
            self.node = listed
            self._has_matched_list = True

    def started_at(self, listed: str) -> str:
        """Return ``listed``, or the configured address if that is certainly a different one."""
        return (
            listed
            if self._listens_on_wildcard or listed in self._configured_addresses
            else self._configured_address
        )

    @property
    def blob(self) -> str:
        """The advertised address of the blob port."""
        return str(reachable_address(self._listen, parse_address(self.node).host))
