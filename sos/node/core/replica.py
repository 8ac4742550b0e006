"""Runs Raft over the catalog: start and shutdown, the tick, and events from the transport."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from sos.base.errors import FatalStop
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.catalog.schema.model import NodeId
from sos.cluster.inbox import Inbox
from sos.cluster.local_member import LocalMember
from sos.cluster.master_keys.aws_mode import AwsModeRecorder
from sos.cluster.master_keys.rotation import MasterKeyRotation
from sos.cluster.peers.messages import LogEnd
from sos.cluster.peers.state import ApplyBacklog
from sos.cluster.requests.prefetch import Prefetcher
from sos.cluster.root_key_sync import RootKeySync
from sos.cluster.usage.recorder import UsageRecorder
from sos.node.core.epoch_fencing import EpochFence
from sos.node.core.first_readiness import FirstReadiness
from sos.node.core.gateway_state import GatewayState
from sos.node.core.leader_tasks import LeaderTasks
from sos.node.core.member_list_watcher import MemberListWatcher
from sos.node.core.periodic import PeriodicTask, Reporter, check_disk_space_early
from sos.node.core.position_publisher import PositionPublisher

_TRANSFER_POLL_S: Final = 0.1


@dataclass(kw_only=True, eq=False)
class Replica:
    """This node's replica of the catalog. It drives the components in ``member``."""

    member: LocalMember
    inbox: Inbox
    clock: Clock
    root_key: RootKeySync
    master_key: MasterKeyRotation
    aws_mode: AwsModeRecorder
    first_readiness: FirstReadiness
    epoch_fence: EpochFence
    member_list: MemberListWatcher
    gateway_state: GatewayState
    position: PositionPublisher
    leader_tasks: LeaderTasks
    reporter: Reporter
    usage_recorder: UsageRecorder
    prefetcher: Prefetcher | None
    tasks: Sequence[PeriodicTask]
    serving_tasks: Sequence[PeriodicTask]  # These start once the store is migrated.

    def __post_init__(self) -> None:
        self._backlog = ApplyBacklog(clock=self.clock)
        # The leadership as of the previous tick.
        self._leader: str | None = None
        self._is_leader = False
        self._stepped_down = asyncio.Event()
        self._migrating: asyncio.Task[None] | None = None

    def start(self, on_migrated: Callable[[], None]) -> None:
        """Dial the members, and start Raft. All other work starts once the store is migrated."""
        member = self.member
        member.storage.disk.look()
        member.consensus.node_tls.follow_catalog()
        self.member_list.refresh()
        member.consensus.transport.set_raft_handler(self)
        member.raft.begin()
        member.consensus.ticker.start()
        for task in self.tasks:
            member.consensus.ticker.repeat(task.period_s, task.run)
        self.gateway_state.publish()
        self._migrating = member.start_task(self._migrate_and_serve(on_migrated))

    async def _migrate_and_serve(self, on_migrated: Callable[[], None]) -> None:
        await self.member.consensus.migration.run()
        for task in self.serving_tasks:
            self.member.consensus.ticker.repeat(task.period_s, task.run)
        self.gateway_state.publish()
        self.master_key.start()
        self.aws_mode.start()
        self.first_readiness.start()
        self.usage_recorder.start()
        on_migrated()

    async def transfer_leadership(self, timeout_s: float) -> None:
        """Step down before a shutdown, if this node leads and another member can take over."""
        self._stepped_down.clear()
        try:
            async with asyncio.timeout(timeout_s):
                # The other voters disconnect if they are stopping too.
                while not self._stepped_down.is_set() and self.member.raft.transfer_leadership():
                    with suppress(TimeoutError):
                        async with asyncio.timeout(_TRANSFER_POLL_S):
                            await self._stepped_down.wait()
        except TimeoutError:
            log.warning("core.drain.still_leader")

    async def quiesce(self) -> None:
        """Stop the timers, ignore further messages, and wait for running disk work."""
        if self._migrating is not None:
            self._migrating.cancel()
        self.root_key.stop()
        self.master_key.stop()
        self.aws_mode.stop()
        self.first_readiness.stop()
        self.member.consensus.ticker.stop()
        await self.member.storage.compaction.wait()
        await self.member.consensus.node_tls.local.saving.wait()
        await self.member_list.finish_writes()

    def close(self) -> None:
        """Reject queued operations, then close the journal and catalog. Call ``quiesce`` first."""
        self.member.consensus.proposer.close()
        self.member.raft.close()
        if self.prefetcher is not None:
            self.prefetcher.close()
        self.member.store.close()

    def tick(self) -> float:
        """Run one Raft tick, then everything that depends on it. Return ``RaftNode.idle_s``."""
        member = self.member
        raft = member.raft
        try:
            raft.tick()
        except FatalStop as error:
            member.stop(error)
            return 0.0
        member.link.applied_index = raft.applied_index
        self.position.catch_up()
        self.position.publish()
        member.consensus.barriers.release()
        member.consensus.feeds.release()
        member.membership.reconciler.on_raft_tick()
        if self._backlog.has_just_cleared(
            applied_index=raft.applied_index, commit_index=raft.commit_index
        ):
            self.reporter.report()
        if raft.members is not self.member_list.last_seen:
            self.member_list.refresh()
        leader = raft.leader
        if leader != self._leader or raft.is_leader != self._is_leader:
            self._on_leader_change(leader)
        check_disk_space_early(member, self.gateway_state)
        return raft.idle_s()

    def _on_leader_change(self, leader: str | None) -> None:
        """Abandon the operations sent to an earlier leader, and update the gateways.

        A node that has stepped down also rejects its queued operations.
        """
        member = self.member
        self._leader = leader
        member.consensus.proposer.abandon_forwarded(lambda target: target != leader)
        if self._is_leader != member.raft.is_leader:
            self._is_leader = member.raft.is_leader
            if not self._is_leader:
                self._stepped_down.set()
                self.leader_tasks.on_step_down()
                member.consensus.proposer.reject_queued()
            self.leader_tasks.reset()
        log.info("core.leader", leader=leader, term=member.raft.term, self_leads=self._is_leader)
        self.gateway_state.publish()

    # The transport calls the next three methods (``RaftHandler``).

    def on_connected(self, peer: str) -> None:
        member = self.member
        if member.consensus.ticker.is_stopped:
            return
        # The log end goes first, so that a rolled-back disk is detected before its node can vote.
        member.raft.send_app(peer, LogEnd(*member.raft.log_end, *member.raft.last_applied).encode())
        member.raft.on_connected(peer)
        member.consensus.feeds.announce(peer)
        member.membership.discovery.silent_since[NodeId(peer)] = self.clock.monotonic()
        self.gateway_state.publish()

    def on_disconnected(self, peer: str) -> None:
        """Forget the peer's reports and watches, and abandon the operations forwarded to it."""
        member = self.member
        node = NodeId(peer)
        if member.consensus.ticker.is_stopped:
            return
        if member.membership.discovery.is_listed:
            member.peers.record_durable_index(node, member.raft.durable_index_of(peer))
        member.raft.on_disconnected(peer)
        member.peers.forget(node)
        member.consensus.feeds.set_peer_watches(peer, frozenset())
        member.membership.discovery.announcements.forget(node)
        member.membership.discovery.relocated.forget(node)
        member.membership.discovery.silent_since.pop(node, None)
        member.consensus.proposer.abandon_forwarded(lambda target: target == peer)
        self.gateway_state.publish()

    def on_frame(self, peer: str, frame: bytes) -> None:
        """Pass a frame to Raft. Raises: MessageRefused, on which the transport disconnects."""
        member = self.member
        if member.consensus.ticker.is_stopped:
            return
        member.membership.discovery.silent_since.pop(NodeId(peer), None)
        if not member.consensus.migration.accepts(peer, frame):
            return
        try:
            member.raft.on_frame(peer, frame)
        except FatalStop as error:
            member.stop(error)
