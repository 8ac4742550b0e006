"""What waits or stands still although barriers pass, so that every node is ready. The leader tells it to all."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sos.base.errors import NO_WRITES_WORDS
from sos.base.limits import BLOB_DURABLE_S_MAX, COMMIT_S_MAX
from sos.catalog.schema.model import NodeId

if TYPE_CHECKING:
    from sos.node.replica import Member

# More than one operation can account for, which waits until its deadline and is remembered as long.
_NO_WRITES_S: Final = 2.5 * COMMIT_S_MAX


def leaders_warnings(leader: Member) -> list[str]:
    """All that a node which leads tells the others: what newcomers wait for, cuts, and what stands still."""
    return [
        *leader.driver.warnings,
        *leader.cuts.warnings,
        *leader.catch_up.warnings(),
        *_of_writes(leader),
        *_of_disks(leader),
    ]


def _of_writes(leader: Member) -> list[str]:
    stalled_s = leader.proposer.stalled_s
    if stalled_s < _NO_WRITES_S:
        return []
    return [f"the leader {leader.node.partition('@')[0]} {NO_WRITES_WORDS} for {stalled_s:.0f} s"]


def _of_disks(leader: Member) -> list[str]:
    return [
        f"a gateway of {one.name} has waited for its disk for over {BLOB_DURABLE_S_MAX:.0f} s, and bodies above 16 KiB wait with "
        "it: look at dmesg there, and at what else uses that disk; if the disk is well, restart that node"
        for one in leader.raft.members.members
        if (disk := leader.peers.disk(NodeId(one.node))) is not None and disk.is_hung
    ]
