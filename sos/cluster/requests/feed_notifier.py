"""Reports new change feed events to the gateways that wait for them.

An event is normally visible 40 to 80 ms after its commit, because entries share a catalog
transaction and the commit index reaches the followers with the next append. An urgent watch removes
both delays for one bucket. Only latency depends on the messages between the cores: a gateway is
notified whenever its own catalog changes.
"""

from collections.abc import Callable, Set
from typing import Final

from sos.cluster.peers.messages import ApplyNow, WatchedFeeds
from sos.link.protocol import Watch
from sos.link.server import GatewayConnection
from sos.raft.node import RaftNode

# A node announces at most this many buckets to its peers. Further buckets get the normal latency.
_ANNOUNCED_MAX: Final = 10_000


class FeedNotifier:
    """Tracks which gateways and followers watch which buckets. Buckets are named by their id."""

    def __init__(
        self,
        raft: RaftNode,
        *,
        take_changed: Callable[[], Set[int]],
        broadcast: Callable[[bytes], None],
    ) -> None:
        """``take_changed`` returns the buckets whose feed has changed since its last call.

        ``broadcast`` sends a message to every connected member, since any of them may lead next.
        """
        self._raft = raft
        self._broadcast = broadcast
        self._take_changed = take_changed
        self._gateways: dict[GatewayConnection, set[int]] = {}
        self._urgent_by_gateway: dict[GatewayConnection, set[int]] = {}
        self._urgent: frozenset[int] = frozenset()
        self._peers: dict[str, frozenset[int]] = {}  # The urgent watches of the other members.
        # The feeds that the open transaction has changed, and the last index that changed one.
        self._uncommitted: set[int] = set()
        self._uncommitted_index = 0

    # --- watches ----------------------------------------------------------------------------------
    def set_watch(self, gateway: GatewayConnection, bucket_id: int, watch: Watch) -> None:
        """Start, change or end the watch of a gateway."""
        watched = self._gateways.setdefault(gateway, set())
        urgent = self._urgent_by_gateway.setdefault(gateway, set())
        watched.discard(bucket_id)
        urgent.discard(bucket_id)
        if watch is not Watch.OFF:
            watched.add(bucket_id)
            # Events may have been committed while the gateway's frame was on its way.
            gateway.notify_feeds([bucket_id])
        if watch is Watch.URGENT:
            urgent.add(bucket_id)
            if bucket_id in self._uncommitted:
                self._raft.apply_promptly(self._uncommitted_index)
        self._update_urgent()

    def forget_gateway(self, gateway: GatewayConnection) -> None:
        """End the watches of a gateway that has disconnected."""
        self._gateways.pop(gateway, None)
        self._urgent_by_gateway.pop(gateway, None)
        self._update_urgent()

    def set_peer_watches(self, peer: str, bucket_ids: frozenset[int]) -> None:
        """Replace the urgent watches of another member."""
        if bucket_ids:
            self._peers[peer] = bucket_ids
        else:
            self._peers.pop(peer, None)

    def announce(self, peer: str) -> None:
        """Send this node's urgent watches to a member that has just connected."""
        if self._urgent:
            self._raft.send_app(peer, self._announcement())

    def _update_urgent(self) -> None:
        urgent = frozenset[int]().union(*self._urgent_by_gateway.values())
        if urgent != self._urgent:
            self._urgent = urgent
            self._broadcast(self._announcement())

    def _announcement(self) -> bytes:
        return WatchedFeeds(list(self._urgent)[:_ANNOUNCED_MAX]).encode()

    # --- events -----------------------------------------------------------------------------------
    def on_applied(self, index: int) -> None:
        """Handle the entries up to ``index``, which are applied but not yet visible to readers."""
        changed = self._take_changed()
        if not changed:
            return
        self._uncommitted |= changed
        self._uncommitted_index = index
        raft = self._raft
        if not self._urgent.isdisjoint(changed):
            raft.apply_promptly(index)
        if raft.is_leader:
            for peer, bucket_ids in self._peers.items():
                if not bucket_ids.isdisjoint(changed):
                    raft.send_commit_index(peer)
                    raft.send_app(peer, ApplyNow(index).encode())

    def release(self) -> None:
        """Notify the gateways of the events that have become visible. Called after every tick."""
        if not self._uncommitted or self._raft.applied_index < self._uncommitted_index:
            return
        changed = self._uncommitted
        self._uncommitted = set()
        for gateway, watched in self._gateways.items():
            if bucket_ids := watched & changed:
                gateway.notify_feeds(list(bucket_ids))
