"""Keeps one peer connected: resolves its address off the loop and dials with exponential back-off.

When a connection is lost, the node with the higher name redials at once and the other one a moment
later. Their attempts thus rarely cross, and a connection that only one side can open is still
restored.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from typing import Final

from sos.base.limits import PEER_CONNECT_S_MAX, PEER_DEAD_S
from sos.base.timing.backoff import Backoff
from sos.base.timing.clock import IdSource
from sos.base.timing.slowdown import Slowdown
from sos.net.address import parse_address
from sos.net.connection_errors import reason_of
from sos.net.resolver import Resolver
from sos.peer.credentials import NodeCredentials
from sos.peer.dialer import connect, dial
from sos.peer.stream import NoTlsAnswer, Role
from sos.raft.transport.connection import Ended, NodeConnection

_DELAY_S_MIN: Final = 0.05
_DELAY_S_MAX: Final = 1.0
_YIELD_S: Final = 0.02


class Dialer:
    """Dials one name at one address. ``connection(name, role)`` creates each connection."""

    def __init__(
        self,
        *,
        name: str,
        address: str,
        own_name: str,
        credentials: NodeCredentials,
        connection: Callable[[str, Role], NodeConnection],
        is_connected: Callable[[str], bool],
        failed: Callable[[str, Ended], None],
        ids: IdSource,
        slowdown: Slowdown,
    ) -> None:
        self.name = name
        self._slowdown = slowdown
        self.address = address
        self._target = parse_address(address)
        self._yields = own_name < name
        self._credentials = credentials
        self._new_connection = connection
        self._is_connected = is_connected
        self._failed = failed
        self._ids = ids
        self._resolver = Resolver(self._target.host, self._target.port)
        self._wake = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        """Start dialing."""
        self._task = loop.create_task(self._run())
        # Pass a failure to the loop's exception handler: a node that stopped dialing must not look
        # healthy.
        self._task.add_done_callback(lambda task: task.cancelled() or task.result())

    def lost(self) -> None:
        """Check again whether the peer is connected."""
        self._wake.set()

    def cancel(self) -> None:
        """Stop dialing."""
        if self._task is not None:
            self._task.cancel()

    async def stop(self) -> None:
        """Stop dialing and wait for the task to end."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _run(self) -> None:
        backoff = Backoff(_DELAY_S_MIN, _DELAY_S_MAX)
        while True:
            if self._is_connected(self.name):
                await self._pause(None)
                if self._yields:
                    await asyncio.sleep(_YIELD_S)
                backoff.reset()
                continue
            ended = await self._attempt()
            if ended is not None:
                self._failed(self.name, ended)
                jitter = self._ids.random_bytes(1)[0] / 510  # 0 to 0.5
                await self._pause(backoff.next_pause_s() * (1 - jitter))

    async def _pause(self, seconds: float | None) -> None:
        self._wake.clear()
        try:
            async with asyncio.timeout(seconds):
                await self._wake.wait()
        except TimeoutError:
            return

    async def _attempt(self) -> Ended | None:
        """Dial once. Returns None if the connection opened, and otherwise the reason."""
        try:
            connection = await shake_hands(
                self._connect,
                self._credentials,
                lambda role: self._new_connection(self.name, role),
                slowdown=self._slowdown,
            )
        except TimeoutError:
            return Ended(
                f"not reachable: no answer within {PEER_CONNECT_S_MAX:g} s", is_peer_down=True
            )
        except NoTlsAnswer as error:
            return Ended(str(error), lacks_tls=True, is_peer_down=True)
        except OSError as error:
            return Ended(f"not reachable: {reason_of(error)}", is_peer_down=True)
        return None if connection.was_opened else connection.ended

    async def _connect(self) -> socket.socket:
        async with self._slowdown.timeout(PEER_CONNECT_S_MAX):
            return await connect(self._resolver, self._credentials.local_ports)


async def shake_hands(
    new_socket: Callable[[], Awaitable[socket.socket]],
    credentials: NodeCredentials,
    new_connection: Callable[[Role], NodeConnection],
    *,
    slowdown: Slowdown,
) -> NodeConnection:
    """Dial, and return the connection once it is open or has ended. Raises: OSError."""

    async def handshake(sock: socket.socket, role: Role) -> NodeConnection:
        connection = new_connection(role)
        try:
            await connection.attach(sock)
            await asyncio.wait({connection.settled}, timeout=slowdown.stretched(PEER_DEAD_S))
        finally:
            if not connection.settled.done():
                late = f"it does not answer the handshake within {PEER_DEAD_S:g} s"
                connection.close(Ended(late, is_peer_down=True))
        ended = connection.ended
        if ended is not None and ended.lacks_tls:
            raise NoTlsAnswer(ended.text)
        return connection

    return await dial(new_socket, credentials, handshake)
