"""Keeps one peer connected: resolves its address off the loop and dials with exponential back-off.

When a connection is lost, the node with the higher name redials at once and the other one a moment
later. Their attempts thus rarely cross, and a connection that only one side can open is still
restored.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Final

from sos.base.clock import IdSource
from sos.base.limits import PEER_CONNECT_S_MAX, PEER_DEAD_S
from sos.net.address import parse_address
from sos.net.listener import adopt
from sos.net.resolver import Resolver, reason_of
from sos.raft.transport.connection import Ended, NodeConnection

_DELAY_S_MIN: Final = 0.05
_DELAY_S_MAX: Final = 1.0
_YIELD_S: Final = 0.02


class Dialer:
    """Dials one name at one address. ``connection(name)`` creates the protocol for each attempt."""

    def __init__(
        self,
        *,
        name: str,
        address: str,
        own_name: str,
        connection: Callable[[str], NodeConnection],
        is_connected: Callable[[str], bool],
        failed: Callable[[str, Ended], None],
        ids: IdSource,
    ) -> None:
        self.name = name
        self.address = address
        self._target = parse_address(address)
        self._yields = own_name < name
        self._new_connection = connection
        self._is_connected = is_connected
        self._failed = failed
        self._ids = ids
        self._resolver = Resolver(self._target.host, self._target.port)
        self._wake = asyncio.Event()
        self._attempts = 0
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
        delay_s = 0.0
        while True:
            if self._is_connected(self.name):
                await self._pause(None)
                if self._yields:
                    await asyncio.sleep(_YIELD_S)
                delay_s = 0.0
                continue
            ended = await self._attempt()
            if ended is not None:
                self._failed(self.name, ended)
                delay_s = min(max(2 * delay_s, _DELAY_S_MIN), _DELAY_S_MAX)
                jitter = self._ids.random_bytes(1)[0] / 510  # 0 to 0.5
                await self._pause(delay_s * (1 - jitter))

    async def _pause(self, seconds: float | None) -> None:
        self._wake.clear()
        try:
            async with asyncio.timeout(seconds):
                await self._wake.wait()
        except TimeoutError:
            return

    async def _attempt(self) -> Ended | None:
        """Dial once. Returns None if the connection opened, and otherwise the reason."""
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(PEER_CONNECT_S_MAX):
                addresses = await self._resolver.addresses(loop)
                family, address = addresses[self._attempts % len(addresses)]
                self._attempts += 1
                sock = await connect(loop, family, address)
        except TimeoutError:
            return Ended(f"not reachable: no answer within {PEER_CONNECT_S_MAX:g} s")
        except OSError as error:
            return Ended(f"not reachable: {reason_of(error)}")
        connection = self._new_connection(self.name)
        try:
            await adopt(sock, connection)
        except OSError as error:
            sock.close()
            connection.close(Ended(f"not reachable: {reason_of(error)}"))
            return connection.ended
        await asyncio.wait({connection.settled}, timeout=PEER_DEAD_S)
        if not connection.settled.done():
            connection.close(Ended(f"it does not answer the handshake within {PEER_DEAD_S:g} s"))
        if connection.has_untried_key:
            # Skip the back-off, because a peer with the wrong key exits soon.
            return await self._attempt()
        return None if connection.was_opened else connection.ended


async def connect(
    loop: asyncio.AbstractEventLoop, family: socket.AddressFamily, address: tuple[str, int]
) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setblocking(False)
        await loop.sock_connect(sock, address)
    except BaseException:
        sock.close()
        raise
    return sock
