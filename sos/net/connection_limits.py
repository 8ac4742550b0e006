"""Connection limits of a port, and the choice of unauthenticated connections to evict.

A flood of unauthenticated connections must not prevent cluster members from connecting.
"""

from collections.abc import Callable, Collection

from sos.host.resources import open_files_max


def connection_limit(most: int, *, share: int) -> int:
    """The connection limit: ``most``, or 1/``share`` of the descriptor limit if that is lower."""
    return max(min(most, open_files_max() // share), 1)


def choose_evictions[T](
    unauthenticated: Collection[T], host_of: Callable[[T], str], *, most: int
) -> list[T]:
    """Choose connections to evict so that ``most`` remain. The input is ordered oldest first.

    Each eviction takes the oldest connection of the host that has the most. If age alone decided, a
    flood would evict every member before it could authenticate.
    """
    if len(unauthenticated) <= most:
        return []
    by_host: dict[str, list[T]] = {}
    for connection in unauthenticated:
        by_host.setdefault(host_of(connection), []).append(connection)
    return [max(by_host.values(), key=len).pop(0) for _ in range(len(unauthenticated) - most)]
