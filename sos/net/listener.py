"""Accepts connections and hands connected sockets to the event loop.

SOS does not use the loop's own server, because uvloop closes that permanently after one EMFILE.
``Listener`` pauses and retries instead.
"""

import asyncio
import errno
import socket
from collections.abc import Callable, Coroutine
from typing import Any, Final

from sos.base.errors import SHORTAGE_ERRNOS
from sos.base.reporting.telemetry import log

_ACCEPTS_PER_TURN: Final = 64
_PAUSE_S: Final = 0.1
# Python gives Winsock's errors the numbers in ``errno``, so these hold on Windows too.
_SHORTAGE_ERRNOS: Final = frozenset({*SHORTAGE_ERRNOS, errno.ENOBUFS})


class Listener:
    """Accepts connections on a listening socket that the caller owns.

    ``adopt(socket)`` must hand each accepted socket to the loop or close it. ``name`` is the prefix
    of this port's log events. While ``may_accept`` is false, clients are left to other processes.
    """

    def __init__(
        self,
        sock: socket.socket,
        adopt: Callable[[socket.socket], Coroutine[Any, Any, None]],
        *,
        name: str,
        accepts_per_turn: int = _ACCEPTS_PER_TURN,
        may_accept: Callable[[], bool] | None = None,
    ) -> None:
        self._socket = sock
        self._adopt = adopt
        self._name = name
        self._may_accept = may_accept
        self._accepts_per_turn = accepts_per_turn
        self._loop: asyncio.AbstractEventLoop | None = None
        self._tasks: dict[asyncio.Task[None], socket.socket] = {}
        self._pause: asyncio.TimerHandle | None = None
        self._is_exhausted = False

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._socket.setblocking(False)
        loop.add_reader(self._socket, self._accept)

    async def stop(self) -> None:
        """Stop accepting, and close the sockets that await ``adopt``. The listener stays open."""
        loop = self._loop
        self._loop = None
        if loop is None:
            return
        loop.remove_reader(self._socket)
        if self._pause is not None:
            self._pause.cancel()
        for task in tuple(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _accept(self) -> None:
        if self._loop is None:
            return
        if self._may_accept is not None and not self._may_accept():
            self._pause_briefly()
            return
        for _ in range(self._accepts_per_turn):
            try:
                sock, _ = self._socket.accept()
            except BlockingIOError, InterruptedError:
                return
            except OSError as error:
                if error.errno in _SHORTAGE_ERRNOS:
                    self._wait_for_descriptors(error)
                    return
                continue  # The client has disconnected already.
            self._is_exhausted = False
            sock.setblocking(False)
            task = self._loop.create_task(self._adopt(sock))
            self._tasks[task] = sock
            task.add_done_callback(self._adoption_ended)

    def _adoption_ended(self, task: asyncio.Task[None]) -> None:
        sock = self._tasks.pop(task)
        if task.cancelled():
            sock.close()  # The task may have been cancelled before it started.

    def _wait_for_descriptors(self, error: OSError) -> None:
        """Pause until descriptors may be free again. New clients wait in the listen backlog."""
        if not self._is_exhausted:
            self._is_exhausted = True
            log.error(f"{self._name}.accept.paused", why=str(error))
        self._pause_briefly()

    def _pause_briefly(self) -> None:
        assert self._loop is not None
        self._loop.remove_reader(self._socket)
        self._pause = self._loop.call_later(_PAUSE_S, self._resume)

    def _resume(self) -> None:
        if self._loop is not None:
            self._loop.add_reader(self._socket, self._accept)


async def adopt(connected: socket.socket, protocol: asyncio.BaseProtocol) -> None:
    """Hand a connected socket, inbound or outbound, to the loop, which then owns it.

    ``create_connection(sock=...)`` is unsafe here, because uvloop takes ownership of the socket
    object only after ``connection_made``. If the first write fails, uvloop closes the descriptor.
    The object later closes the same number again, when it may belong to another file.

    Raises: OSError.
    """
    await asyncio.get_running_loop().connect_accepted_socket(lambda: protocol, connected)
