"""Dials addresses whose node names are unknown, such as those of `--join`."""

import asyncio
from collections.abc import Callable, Collection

from msgspec import Struct

from sos.base.reporting.telemetry import RateLimitedLog
from sos.base.timing.clock import IdSource
from sos.base.timing.slowdown import Slowdown
from sos.peer.credentials import NodeCredentials
from sos.peer.handshake import ANY_NAME
from sos.peer.stream import Role
from sos.raft.transport.connection import Ended, NodeConnection
from sos.raft.transport.dialer import Dialer
from sos.raft.transport.interface import LinkStatus


class _Join(Struct):
    dialer: Dialer
    link: NodeConnection | None = None  # The most recent connection.
    name: str = ANY_NAME  # The name of the node that answered before that connection.
    trouble: Ended | None = None

    @property
    def answered(self) -> str:
        """The name of the node at this address, or ``ANY_NAME`` if it is unknown."""
        link = self.link
        return link.peer.name if link and link.was_opened and link.peer else self.name


class Joins:
    """One dialer per address. Dialing pauses while ``knows_cluster`` returns True.

    Failures are logged to ``failure_log``, unless that is None.
    """

    def __init__(
        self,
        *,
        own_name: str,
        credentials: NodeCredentials,
        connection: Callable[[str, Role], NodeConnection],
        is_connected: Callable[[str], bool],
        knows_cluster: Callable[[], bool],
        ids: IdSource,
        failure_log: RateLimitedLog | None,
        slowdown: Slowdown,
    ) -> None:
        self._own_name = own_name
        self._slowdown = slowdown
        self._credentials = credentials
        self._new_connection = connection
        self._is_connected = is_connected
        self._knows_cluster = knows_cluster
        self._ids = ids
        self._failure_log = failure_log
        self._joins: dict[str, _Join] = {}
        self._loop: asyncio.AbstractEventLoop | None = None

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        """Start dialing."""
        self._loop = loop
        for join in self._joins.values():
            join.dialer.start(loop)

    async def stop(self) -> None:
        """Stop dialing and wait for the tasks to end."""
        joins = self._joins
        self._joins = {}
        for join in joins.values():
            await join.dialer.stop()

    def set(self, addresses: Collection[str]) -> None:
        """Replace the addresses (HOST:PORT) to dial."""
        for address in [address for address in self._joins if address not in addresses]:
            self._joins.pop(address).dialer.cancel()
        for address in addresses:
            if address not in self._joins:
                join = self._joins[address] = self._join(address)
                if self._loop is not None:
                    join.dialer.start(self._loop)

    def lost(self) -> None:
        """Make each dialer check again whether its node is connected."""
        for join in self._joins.values():
            join.dialer.lost()

    def status(self) -> tuple[LinkStatus, ...]:
        """Return the status of each address whose node is not connected."""
        return tuple(
            LinkStatus(
                name=ANY_NAME,
                address=address,
                node=None,
                connected=False,
                trouble=None if join.trouble is None else join.trouble.text,
                refusal=None if join.trouble is None else join.trouble.refusal,
                skew_ms=None,
                refused_by_peer=join.trouble is not None and join.trouble.by_peer,
            )
            for address, join in self._joins.items()
            if not self._is_connected(join.answered)
        )

    def _join(self, address: str) -> _Join:
        def connection(_: str, role: Role) -> NodeConnection:
            # Dial by name once it is known. Two nodes that dial each other need the names to agree
            # on one connection.
            join.name = join.answered
            join.link = self._new_connection(join.name, role)
            return join.link

        def is_connected(_: str) -> bool:
            return self._is_connected(join.answered) or self._knows_cluster()

        def failed(_: str, ended: Ended) -> None:
            """Forget the node's name, and keep and log the failure, unless it is routine."""
            if ended.is_ordinary:
                return
            join.name = ANY_NAME  # A different node may have the address now.
            if self._knows_cluster():
                return
            join.trouble = ended
            if self._failure_log is None:
                return
            self._failure_log.warning(
                "transport.dial.failed",
                f"{address} {ended.text}",
                peer="",
                address=address,
                why=ended.text,
            )

        join = _Join(
            Dialer(
                name=ANY_NAME,
                address=address,
                own_name=self._own_name,
                credentials=self._credentials,
                connection=connection,
                is_connected=is_connected,
                failed=failed,
                ids=self._ids,
                slowdown=self._slowdown,
            )
        )
        return join
