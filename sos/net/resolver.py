"""Looks up the host names of other nodes, so that a slow name server holds up neither the loop nor a connection."""

from __future__ import annotations

import asyncio
import ipaddress
import os
import socket
import threading
from typing import Final

_ADDRESSES_MAX: Final = 8
_FRESH_S: Final = 0.25  # a connection has a second in all

Resolved = list[tuple[socket.AddressFamily, tuple[str, int]]]


class Resolver:
    """Addresses of one host. A name is looked up in a thread of its own, one at a time.

    Not the loop's pool: a resolver that hangs would take its few threads away from everything else.
    """

    def __init__(self, host: str, port: int) -> None:
        self._host = host
        self._port = port
        self._running: asyncio.Future[Resolved] | None = None
        self._known: Resolved = []
        self._failed: dict[tuple[str, int], int] = {}  # the latest has the highest number

    async def addresses(self, loop: asyncio.AbstractEventLoop) -> Resolved:
        """At least one address; those of the last answer while a new one is slow to come (RFC 8767). Raises: OSError."""
        try:
            ip = ipaddress.ip_address(self._host)
        except ValueError:
            pass
        else:
            family = socket.AF_INET if ip.version == 4 else socket.AF_INET6
            return [(family, (self._host, self._port))]
        if self._running is None or self._running.done():
            answer = self._running = loop.create_future()
            answer.add_done_callback(self._remember)
            try:
                threading.Thread(target=self._look_up, args=(loop, answer), daemon=True).start()
            except (RuntimeError, MemoryError):
                answer.set_exception(OSError(f"no thread can be had to look up {self._host}"))
        answer = self._running
        await asyncio.wait((answer,), timeout=_FRESH_S if self._known else None)
        found = answer.result() if answer.done() else self._known
        return sorted(found, key=lambda one: self._failed.get(one[1], 0))

    def put_last(self, address: tuple[str, int]) -> None:
        """Nobody answered there: one that drops packets would hold up every connection."""
        self._failed[address] = max(self._failed.values(), default=0) + 1

    def _remember(self, answer: asyncio.Future[Resolved]) -> None:
        """Also if nobody waits for it any more; then a failure is no event of its own."""
        if answer.exception() is None:
            self._known = answer.result()

    def _look_up(self, loop: asyncio.AbstractEventLoop, answer: asyncio.Future[Resolved]) -> None:
        found: Resolved = []
        failure: OSError | None = None
        try:
            for family, _, _, _, address in socket.getaddrinfo(
                self._host, self._port, type=socket.SOCK_STREAM
            )[:_ADDRESSES_MAX]:
                found.append((family, (str(address[0]), self._port)))
        except (OSError, UnicodeError, MemoryError) as error:
            reason = reason_of(error) if isinstance(error, OSError) else str(error) or "no memory"
            failure = OSError(f"{self._host} has no address: {reason}")
        try:
            loop.call_soon_threadsafe(_settle, answer, found, failure)
        except RuntimeError:
            return  # the loop was closed meanwhile


def _settle(answer: asyncio.Future[Resolved], found: Resolved, failure: OSError | None) -> None:
    if answer.done():
        return
    if failure is not None or not found:
        answer.set_exception(failure or OSError("no address"))
    else:
        answer.set_result(found)


def reason_of(error: OSError) -> str:
    """Why, in the system's words: asyncio puts the address there, which is told already."""
    if error.errno is not None and error.errno > 0:
        return os.strerror(error.errno)
    return str(error.strerror or error)  # of a name that was looked up
