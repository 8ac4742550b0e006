"""Prevents log compaction while a member fetches a snapshot of this node's catalog.

After installing a snapshot, a member continues with the next log entry. If a busy leader had
compacted that entry, the member would need another snapshot and might never catch up. The fetching
core requests the hold and renews it, so the hold expires soon after that core fails.
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.catalog.schema.model import NodeId
from sos.catalog.store.catalog_store import CatalogStore
from sos.raft.node import RaftNode

RENEW_S: Final = 2.0
# How long a hold lasts after a renewal. This also gives the member time to install the snapshot and
# resume replication.
_HELD_S: Final = 10.0
_CAUGHT_UP_ENTRIES: Final = 100  # Fewer entries than any journal retains.


class _Hold(Struct):
    fetch: int  # Identifies one download, so that a renewal differs from a new request.
    index: int  # The first entry that the log must keep.
    until_s: float


class LogHolds:
    """Keeps one hold for each member, for its latest fetch."""

    def __init__(self, *, raft: RaftNode, store: CatalogStore, clock: Clock) -> None:
        self._raft = raft
        self._store = store
        self._clock = clock
        self._holds: dict[NodeId, _Hold] = {}
        self._held_from: int | None = None

    def asked(self, peer: NodeId, *, fetch: int) -> None:
        """Create or renew the hold for the snapshot that ``peer`` is fetching.

        The snapshot includes at least the entries that are applied now. A ``fetch`` of 0 releases
        the hold.
        """
        hold = self._holds.get(peer)
        until_s = self._clock.monotonic() + _HELD_S
        if fetch == 0:
            self._holds.pop(peer, None)
        elif hold is not None and hold.fetch == fetch:
            hold.until_s = until_s
            return
        else:
            # A snapshot also carries the entry before its last one, so hold one more.
            index = min(self._store.durable_index, self._raft.applied_index) - 1
            self._holds[peer] = _Hold(fetch, index, until_s)
        self._update_log()

    def update(self, applied: Callable[[NodeId], int | None]) -> None:
        """Advance the holds of members that installed their snapshot, and release finished holds.

        A hold ends when its member has caught up or stops renewing it. ``applied`` returns a
        member's last reported applied index.
        """
        if not self._holds:
            return
        now = self._clock.monotonic()
        for peer, hold in list(self._holds.items()):
            peer_index = applied(peer)
            is_installed = peer_index is not None and peer_index > hold.index
            if is_installed:
                assert peer_index is not None
                hold.index = peer_index
                hold.until_s = now + _HELD_S
            lag_entries = self._raft.applied_index - hold.index
            if hold.until_s <= now or (is_installed and lag_entries <= _CAUGHT_UP_ENTRIES):
                del self._holds[peer]
        self._update_log()

    def _update_log(self) -> None:
        index = min((hold.index for hold in self._holds.values()), default=None)
        if index != self._held_from:
            log.info("core.log.held", from_index=index, members=sorted(self._holds))
            self._held_from = index
            self._raft.hold_log_from(index)
