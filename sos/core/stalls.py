"""What stands still although barriers pass, so that every node is ready and in sync. The leader tells it to all."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sos.errors import NO_WRITES_WORDS
from sos.limits import COMMIT_S_MAX

if TYPE_CHECKING:
    from sos.core.member import Member

# More than one operation can account for, which waits until its deadline and is remembered as long.
_NO_WRITES_S: Final = 2.5 * COMMIT_S_MAX


def stall_warnings(leader: Member) -> list[str]:
    """Of a node that leads."""
    stalled_s = leader.proposer.stalled_s
    if stalled_s < _NO_WRITES_S:
        return []
    return [f"the leader {leader.node.partition('@')[0]} {NO_WRITES_WORDS} for {stalled_s:.0f} s"]
