"""Verifies the replicas of the remaining members before a member is removed.

The catalog counts a replica until a node notices that it is gone, so the leaving member may hold
the last good replica of a blob. See docs/internals/raft.md, "Removing a member".

If only one member remains, that member also scrubs all its replicas, and the removal is refused if
it cannot read them.
"""

from collections.abc import Set
from typing import Final

from sos.base.limits import MIB
from sos.catalog.schema.model import NodeId
from sos.cluster.membership.promotion import RemovalCheckState
from sos.cluster.schedulers.resync import ResyncScheduler
from sos.cluster.schedulers.scrub import ScrubScheduler
from sos.raft.member_list import MemberList

_ATTEMPTS_MAX: Final = 2  # One retry, because a gateway may crash during the scrub.


class RemovalCheck:
    """Runs the removal check on the leader, once for each removal."""

    def __init__(self, resync_scheduler: ResyncScheduler, scrubs: ScrubScheduler) -> None:
        self._resync = resync_scheduler
        self._scrubs = scrubs
        # The name of the member to remove, and the member list, for which the check runs.
        self._subject: tuple[str | None, Set[str]] | None = None
        self._one_member_stays = False
        self._attempts = 0

    def reset(self) -> None:
        """Discard the check, because leadership or the removal has changed."""
        self._subject = None
        self._one_member_stays = False
        self._attempts = 0

    def begin(self, staying: Set[NodeId]) -> None:
        """Start a new inventory comparison of the ``staying`` members.

        If only one member stays, that member is this node. It then also scrubs all its replicas,
        because they will be the only ones.
        """
        self._one_member_stays = len(staying) == 1
        self._attempts += 1
        self._resync.compare_again(staying)
        if self._one_member_stays:
            self._scrubs.start_here()

    def state(self, to_remove: str | None, members: MemberList) -> RemovalCheckState:
        """Return the state of the check for the member ``to_remove``, or else the leaving member.

        A check for another member or another member list is discarded. The result does not cover
        the inventory comparisons, which the rules wait for like any other comparison.
        """
        leaving = next((member.name for member in members.members if member.leaving), None)
        if (subject := (to_remove or leaving, members.nodes)) != self._subject:
            self.reset()
            self._subject = subject
        if not self._one_member_stays:
            return RemovalCheckState(is_due=not self._attempts)
        scrub = self._scrubs.own()
        # The scrub has read everything, and waits until the corrupt replicas are repaired.
        if not scrub["is_done"] and scrub.get("reads") == "nothing":
            return RemovalCheckState(
                read_mib=scrub["last_bytes"] // MIB, unrepaired=scrub["unrepaired"]
            )
        if not scrub["is_done"]:
            return RemovalCheckState(
                read_mib=scrub.get("bytes_done", 0) // MIB, eta_s=scrub.get("eta_s")
            )
        if scrub["error"] is not None:
            return RemovalCheckState(is_due=self._attempts < _ATTEMPTS_MAX, trouble=scrub["error"])
        unreadable = scrub.get("last_unreadable")
        return RemovalCheckState(
            trouble=f"{unreadable} are `scrub.replica.unreadable` in its log"
            if unreadable
            else None
        )
