"""A relay between a real node's gateway and core that disconnects at a chosen kind of frame."""

import os
import select
import socket
import threading
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from sos.link.address import SOCKET_NAME, LinkAddress
from sos.link.protocol import FrameBuffer, Message, encode_frame

_POLL_S: Final = 0.1


class LinkRelay:
    """Replaces the core's socket in ``data`` and moves the original to ``aside``.

    The relay serves one gateway, starting with that gateway's next connection.
    """

    def __init__(self, data: Path, aside: Path) -> None:
        os.rename(data / SOCKET_NAME, aside / SOCKET_NAME)
        self._core = LinkAddress(str(aside))
        with closing(LinkAddress(str(data))) as address:
            self._listener = address.listen()
        self._plan: list[tuple[type[Message], float]] = []
        self._is_closed = False
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def break_at(self, *plan: tuple[type[Message], float]) -> None:
        """For each (kind, share), forward that share of the next such frame and disconnect."""
        self._plan = list(plan)

    @property
    def has_fired(self) -> bool:
        """Whether every planned disconnect has happened."""
        return not self._plan

    def close(self) -> None:
        self._is_closed = True
        self._thread.join()
        self._listener.close()
        self._core.close()

    def _run(self) -> None:
        while not self._is_closed:
            if select.select([self._listener], [], [], _POLL_S)[0]:
                gateway, _ = self._listener.accept()
                with gateway, suppress(ConnectionError), self._core.connect() as core:
                    core.setblocking(True)
                    self._relay(gateway, core)

    def _relay(self, gateway: socket.socket, core: socket.socket) -> None:
        directions = {gateway: (FrameBuffer(), core), core: (FrameBuffer(), gateway)}
        while not self._is_closed:
            for source in select.select(list(directions), [], [], _POLL_S)[0]:
                frames, target = directions[source]
                data = source.recv(1 << 16)
                if not data:
                    return
                for message in frames.feed(data):
                    frame = encode_frame(message)
                    if self._plan and self._plan[0][0] is type(message):
                        _, share = self._plan.pop(0)
                        target.sendall(frame[: int(len(frame) * share)])
                        return
                    target.sendall(frame)
