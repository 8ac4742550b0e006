"""Resolves the host names of peers without letting slow DNS block the loop or a connection."""

import asyncio
import ipaddress
import socket
import threading
from typing import Final

from sos.net.connection_errors import reason_of

_ADDRESSES_MAX: Final = 8
# How long to wait for a new answer. Connecting may take one second in total.
_FRESH_S: Final = 0.25

Resolved = list[tuple[socket.AddressFamily, tuple[str, int]]]


class Resolver:
    """Resolves one host, with at most one lookup in progress, on a dedicated thread.

    The loop's thread pool is not used, because hanging lookups would occupy its few threads.
    """

    def __init__(self, host: str, port: int) -> None:
        self.host = host
        self.port = port
        self._running: asyncio.Future[Resolved] | None = None
        self._known: Resolved = []
        # Addresses that failed. The most recent failure has the highest number.
        self._failed: dict[tuple[str, int], int] = {}

    async def addresses(self, loop: asyncio.AbstractEventLoop) -> Resolved:
        """Return at least one address. Raises: OSError.

        If the lookup is slow, the previous answer is served stale (RFC 8767).
        """
        try:
            ip = ipaddress.ip_address(self.host)
        except ValueError:
            pass
        else:
            family = socket.AF_INET if ip.version == 4 else socket.AF_INET6
            return [(family, (self.host, self.port))]
        if self._running is None or self._running.done():
            answer = self._running = loop.create_future()
            answer.add_done_callback(self._remember)
            try:
                threading.Thread(target=self._look_up, args=(loop, answer), daemon=True).start()
            except RuntimeError, MemoryError:
                answer.set_exception(OSError(f"no thread is available to look up {self.host}"))
        answer = self._running
        await asyncio.wait((answer,), timeout=_FRESH_S if self._known else None)
        found = answer.result() if answer.done() else self._known
        return sorted(found, key=lambda resolved: self._failed.get(resolved[1], 0))

    def put_last(self, address: tuple[str, int]) -> None:
        """Try a failed address last: if it drops packets, it would delay every connection."""
        self._failed[address] = max(self._failed.values(), default=0) + 1

    def _remember(self, answer: asyncio.Future[Resolved]) -> None:
        """Cache the answer even if no caller waits. Reading the error stops asyncio logging it."""
        if answer.exception() is None:
            self._known = answer.result()

    def _look_up(self, loop: asyncio.AbstractEventLoop, answer: asyncio.Future[Resolved]) -> None:
        found: Resolved = []
        failure: OSError | None = None
        try:
            for family, _, _, _, address in socket.getaddrinfo(
                self.host, self.port, type=socket.SOCK_STREAM
            )[:_ADDRESSES_MAX]:
                found.append((family, (str(address[0]), self.port)))
        except (OSError, UnicodeError, MemoryError) as error:
            reason = reason_of(error) if isinstance(error, OSError) else str(error) or "no memory"
            failure = OSError(f"{self.host} has no address: {reason}")
        try:
            loop.call_soon_threadsafe(_settle, answer, found, failure)
        except RuntimeError:
            return  # The loop has been closed.


def _settle(answer: asyncio.Future[Resolved], found: Resolved, failure: OSError | None) -> None:
    if answer.done():
        return
    if failure is not None or not found:
        answer.set_exception(failure or OSError("no address"))
    else:
        answer.set_result(found)
