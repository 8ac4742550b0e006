"""Finds free ports for the processes of local nodes."""

import random
import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Final

# The kernel's ephemeral ports start above this range.
PORT_FIRST = 10_000
PORT_LAST = 32_760
_DRAWS_MAX: Final = 100  # random attempts per port


def free_ports(
    count: int,
    *,
    in_a_row: int = 1,
    beside: Sequence[int] = (),
    first: int = PORT_FIRST,
    last: int = PORT_LAST,
) -> list[int]:
    """Return ``count`` loopback ports, each the first of ``in_a_row`` that can be bound now.

    ``beside`` lists the first ports of pairs that are already reserved.

    Raises: OSError, if too few ports are free.
    """
    found: list[int] = []
    taken = {port + step for port in beside for step in (0, 1)}
    for _ in range(_DRAWS_MAX * count):
        port = random.randrange(first, last - in_a_row + 1)  # noqa: S311 - no secret
        wanted = {*range(port, port + in_a_row)}
        if wanted & taken or not all(_can_bind(p) for p in wanted):
            continue
        taken |= wanted
        found.append(port)
        if len(found) == count:
            return found
    raise OSError(f"too few ports from {first} to {last} are free")


@contextmanager
def reserve_ports(count: int) -> Iterator[int]:
    """Reserve ``count`` consecutive loopback ports, and yield the first.

    Each port stays bound without listening, so no other search for free ports finds it, even while
    its server is down. A server that sets SO_REUSEADDR can listen on it.

    Raises: OSError, if too few ports are free.
    """
    for _ in range(_DRAWS_MAX):
        (first,) = free_ports(1, in_a_row=count)
        with ExitStack() as stack:
            holders = [stack.enter_context(socket.socket()) for _ in range(count)]
            try:
                for port, holder in enumerate(holders, first):
                    holder.bind(("127.0.0.1", port))
                    # Set after the bind, so that only one of two racing processes gets the port.
                    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            except OSError:
                continue
            yield first
            return
    raise OSError(f"too few ports from {PORT_FIRST} to {PORT_LAST} are free")


def _can_bind(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True
