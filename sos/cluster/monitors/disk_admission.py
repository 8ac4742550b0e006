"""Decides from the free space of this node and its peers which writes are accepted."""

from collections.abc import Set

from sos.catalog.schema.model import NodeId
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.health.disk_space import DiskSpaceMonitor
from sos.cluster.peers.state import PeerState
from sos.cluster.schedulers.compaction import Compaction
from sos.raft.member_list import MemberList
from sos.shared.redundancy import write_quorum


class DiskAdmission:
    """Admission control for blobs, catalog rows and log entries when disks run out of space."""

    def __init__(
        self,
        *,
        disk: DiskSpaceMonitor,
        store: CatalogStore,
        peers: PeerState,
        compaction: Compaction,
    ) -> None:
        self._disk = disk
        self._store = store
        self._peers = peers
        self._compaction = compaction

    def can_apply(self) -> bool:
        """Return whether the catalog can take the next log entries.

        The space is reserved, so the answer holds even if another process fills the disk.
        """
        if self._compaction.pauses_apply:
            return False
        needed = self._disk.floor_bytes // 4
        held_bytes = self._store.held_bytes
        # A small open transaction measured the space when it began, and so did each append since.
        is_measured = 0 < held_bytes <= needed
        room_bytes = self._disk.reported_bytes if is_measured else self._disk.room_bytes()
        # Commit a large transaction instead of reserving for it. Its estimate is generous, and the
        # file would keep the space that a compaction needs.
        if held_bytes > max(needed, (room_bytes - self._disk.reserve_bytes) // 2):
            return False
        return room_bytes >= needed and self._store.keep_room(needed)

    def is_low_but_accepts_rows(self) -> bool:
        """Return whether the local disk is low but still accepts writes that need no blob."""
        return self._disk.is_low and self._disk.takes_rows(self._store.space().free_bytes)

    def accepts_blobs(self, members: MemberList, replicas: int | None) -> bool:
        """Return whether a write quorum has space for a new blob, and the catalog for its rows.

        Under full replication this node needs space too. Otherwise it can pass the blob on.
        """
        if (replicas is None and self._disk.is_low) or not self.accepts_rows(members, replicas):
            return False
        low = self.low_members(members)
        with_room = sum(not row.leaving and row.node not in low for row in members.members)
        return with_room >= write_quorum(members.members, replicas)

    def accepts_rows(self, members: MemberList, replicas: int | None) -> bool:
        """Return whether this node and a majority of the voters have space for new rows.

        Under partial replication this node only has to apply entries, which it does until its
        reserve is used up.
        """
        if replicas is None:
            if self._disk.is_low and not self.is_low_but_accepts_rows():
                return False
        elif self._disk.is_full:
            return False
        refusing = {
            node
            for node in self.low_members(members)
            if not ((disk := self._peers.disk(node)) and disk.takes_rows)
        }
        return members.is_majority(members.nodes - refusing)

    def do_full_disks_block_commits(self, members: MemberList, reachable: Set[str]) -> bool:
        """Return whether ``reachable`` is a majority only if members with a full disk count."""
        full = {
            node for node in reachable if (disk := self._peers.disk(NodeId(node))) and disk.is_full
        }
        return members.is_majority(reachable) and not members.is_majority(reachable - full)

    def low_members(self, members: MemberList) -> list[NodeId]:
        """Return the members that report no space for new blobs."""
        nodes = [NodeId(row.node) for row in members.members]
        return [
            node for node in nodes if (report := self._peers.report(node)) and report.is_disk_low
        ]
