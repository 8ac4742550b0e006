"""Compares the wall clocks of the voters. Pure."""

from collections.abc import Callable, Collection, Iterable, Mapping

from sos.base.limits import CLOCK_SKEW_S_MAX
from sos.catalog.schema.model import NodeId
from sos.raft.member_list import MemberList


class ClusterClock:
    """Derives the cluster's time, and this node's skew, from the clocks that members report."""

    def __init__(
        self,
        *,
        members: Callable[[], MemberList],
        clocks_ms: Callable[[MemberList], Mapping[NodeId, int]],
    ) -> None:
        """``clocks_ms`` returns the recently reported clocks of the voters."""
        self._members = members
        self._clocks_ms = clocks_ms
        self.is_own_clock_off = False

    def majority_time_ms(self) -> int | None:
        """Return a time that the clocks of a majority have reached, if a majority has reported."""
        members = self._members()
        return time_of_majority(self._clocks_ms(members).values(), members.majority)

    def check_own_clock(self, own_ms: int) -> None:
        """Update ``is_own_clock_off``.

        Without reports from a majority the last result stands, as no write can commit anyway.
        """
        members = self._members()
        clocks_ms = self._clocks_ms(members).values()
        if len(clocks_ms) >= members.majority:
            self.is_own_clock_off = is_clock_off(own_ms, clocks_ms)


def time_of_majority(clocks_ms: Iterable[int], majority: int) -> int | None:
    """Return the latest time that ``majority`` clocks have reached, or None if too few report."""
    latest = sorted(clocks_ms, reverse=True)
    return latest[majority - 1] if len(latest) >= majority else None


def is_clock_off(own_ms: int, clocks_ms: Collection[int]) -> bool:
    """Return whether at least half of the clocks are beyond the skew limit from ``own_ms``."""
    far = sum(abs(ms - own_ms) > CLOCK_SKEW_S_MAX * 1000 for ms in clocks_ms)
    return far > 0 and 2 * far >= len(clocks_ms)


def unchecked_clocks(
    clocks_ms: Mapping[NodeId, int], members: MemberList, rest: MemberList
) -> list[NodeId]:
    """Return the members whose clocks are far ahead, if they would be a majority of ``rest``.

    The reference is the majority time of ``members``.
    """
    now_ms = time_of_majority(clocks_ms.values(), members.majority)
    if now_ms is None:
        return []
    far_ms = now_ms + CLOCK_SKEW_S_MAX * 1000
    ahead = [node for node, ms in clocks_ms.items() if node in rest.voters and ms > far_ms]
    return ahead if len(ahead) >= rest.majority else []
