"""Serves the console's kill and restart buttons (``sos.console.demo_control``) in `sos demo`."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from typing import Final, Protocol

import msgspec
from rich.console import Console

from sos.base.errors import StartRefused
from sos.console.demo_control import REQUEST_BYTES_MAX, DemoRequest
from sos.link.address import LinkAddress

_REQUEST_S_MAX: Final = 2.0
_OWN_KILL_DELAY_S: Final = 0.5  # A node that asked to be killed answers the browser meanwhile.


class Nodes(Protocol):
    """The nodes of a demo, numbered from 1."""

    console: Console

    def names(self) -> Sequence[str]: ...

    def kill(self, number: int) -> None: ...

    def restart_node(self, number: int) -> None: ...


@contextmanager
def serving_console(directory: str, nodes: Nodes) -> Iterator[None]:
    """Serve the control socket in ``directory`` from a thread, one request at a time."""
    with closing(LinkAddress(directory)) as address, address.listen() as listener:
        listener.setblocking(True)
        threading.Thread(target=_accept, args=(listener, nodes), daemon=True).start()
        try:
            yield
        finally:
            address.remove()
            listener.shutdown(socket.SHUT_RDWR)  # This ends the thread's ``accept``.


def _accept(listener: socket.socket, nodes: Nodes) -> None:
    while True:
        try:
            connection, _ = listener.accept()
        except OSError:
            return
        with connection, suppress(OSError):  # The sender may have died.
            connection.settimeout(_REQUEST_S_MAX)
            try:
                _serve(connection, nodes)
            except (msgspec.DecodeError, StartRefused) as error:
                connection.sendall(f"{error}\n".encode())


def _serve(connection: socket.socket, nodes: Nodes) -> None:
    with connection.makefile("rb") as stream:
        request = msgspec.json.decode(stream.readline(REQUEST_BYTES_MAX), type=DemoRequest)
    names = nodes.names()
    if request.node not in names:
        connection.sendall(f"the demo has no such node: choose {', '.join(names)}\n".encode())
        return
    number = names.index(request.node) + 1
    nodes.console.print(f"the console asks to {request.action} {request.node}")
    if request.action == "start":
        nodes.restart_node(number)
    elif request.node != request.sender:
        nodes.kill(number)
    elif len(names) == 1:
        connection.sendall(b"the only node cannot be killed: no console could start it again\n")
        return
    else:
        connection.sendall(b"\n")
        time.sleep(_OWN_KILL_DELAY_S)
        nodes.kill(number)
        return
    connection.sendall(b"\n")
