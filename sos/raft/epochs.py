"""Epoch numbers. `sos recover` starts a new epoch with the survivors of a lost quorum. Pure.

An epoch number combines the count of recoveries with a checksum of the survivors. Nodes that were
recovered with different survivor lists therefore refuse each other's connections.
"""

import zlib
from collections.abc import Collection
from itertools import combinations
from typing import Final

_CHECKSUM_BITS: Final = 32
# The most members whose subsets can all be tried within a few milliseconds.
_SEARCHED_MAX: Final = 12


def epoch_of(count: int, nodes: Collection[str]) -> int:
    """Return the epoch that recovery number ``count`` starts with ``nodes`` as the survivors."""
    return count << _CHECKSUM_BITS | zlib.crc32(",".join(sorted(nodes)).encode())


def next_epoch(epoch: int, nodes: Collection[str]) -> int:
    """Return the epoch that follows ``epoch`` with ``nodes`` as the survivors."""
    return epoch_of(count_of(epoch) + 1, nodes)


def count_of(epoch: int) -> int:
    """Return the number of recoveries. A node with a lower count missed a `sos recover`."""
    return epoch >> _CHECKSUM_BITS


def is_of(epoch: int, nodes: Collection[str]) -> bool:
    """Whether ``epoch`` began with ``nodes`` as its survivors."""
    return epoch == epoch_of(count_of(epoch), nodes)


def leaves_behind(epoch: int, by: str, *, own: int, members: Collection[str]) -> bool:
    """Whether node ``by``, in ``epoch``, proves that the cluster recovered without the local node.

    ``own`` and ``members`` are the local node's epoch and member list. Only members can recover a
    cluster, so either ``by`` must be a member or a subset of the members must have started the
    epoch. A node that was removed earlier can only start a separate cluster. If there are too many
    members to try every subset, only a member's claim counts.
    """
    if count_of(epoch) <= count_of(own):
        return False
    return by in members or (len(members) <= _SEARCHED_MAX and _began_among(members, epoch))


def _began_among(members: Collection[str], epoch: int) -> bool:
    return any(
        is_of(epoch, survivors)
        for count in range(1, len(members) + 1)
        for survivors in combinations(members, count)
    )
