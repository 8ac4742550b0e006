"""Publishes the state of the core to the node's gateways."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from sos.base.errors import Corruption
from sos.base.free_space import EncodingRoom
from sos.base.reporting.telemetry import log
from sos.catalog.rules.replicas.erasure import encoding_room
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.model import NodeId
from sos.catalog.store.reading.views import View
from sos.cluster.local_member import LocalMember
from sos.config.model import DOMAIN_FLAG
from sos.link.protocol import MemberState, NodeState
from sos.shared.redundancy import write_quorum

# An old catalog generation is kept this long. Gateways switch when they open their next view.
_OLD_GENERATION_S: Final = 30.0


class GatewayState:
    """Sends the gateways a ``NodeState`` whenever it changes."""

    def __init__(self, member: LocalMember, *, domain: str) -> None:
        self._member = member
        self._domain = domain
        self._loop = asyncio.get_running_loop()
        self._published = NodeState()
        self._is_removed = False
        self._is_provisioned = False
        self._cleanup_retry: asyncio.TimerHandle | None = None
        member.consensus.node_tls.local.credentials.on_change(self.publish)

    def publish(self) -> None:
        """Send the current state, unless it equals the last one sent."""
        member = self._member
        members = member.raft.members
        leader = member.raft.leader
        policy = self._read(placement_policy, self._published.policy)
        admission = member.storage.disk_admission
        reachable = {member.node, *member.connected()}
        reports = ((node, member.peers.disk(node)) for node in map(NodeId, sorted(members.nodes)))
        rooms = tuple((node, disk.room) for node, disk in reports if disk and disk.room)
        state = NodeState(
            node=member.node,
            cluster_id=member.record.cluster_id,
            is_formed=member.consensus.migration.may_change_data,
            is_migrated=member.consensus.migration.is_done,
            generation=member.store.generation,
            applied_index=member.raft.applied_index,
            leader=None if leader is None else NodeId(leader),
            is_leader=member.raft.is_leader,
            members=member.membership.discovery.with_current_addresses(
                tuple(MemberState.of(row, row.node in reachable) for row in members.members)
            ),
            write_quorum=write_quorum(members.members, policy.replicas),
            is_disk_low=not admission.accepts_blobs(members, policy.replicas),
            takes_rows=admission.accepts_rows(members, policy.replicas),
            others=member.membership.discovery.others(member.membership.reconciler.learners),
            is_removed=self._is_removed,
            is_disk_full=member.storage.disk.is_full,
            is_clock_off=member.consensus.cluster_clock.is_own_clock_off,
            trusted_offset_ms=member.consensus.trusted_clock.offset_ms,
            retention_start_ms_max=member.consensus.trusted_clock.retention_start_ms_max,
            other_domains=self._other_domains(),
            tls=member.consensus.node_tls.local.credentials.state,
            policy=policy,
            is_provisioned=self._is_provisioned,
            without_room=tuple(admission.low_members(members)),
            rooms=rooms,
            encoding_room=self._read(encoding_room, EncodingRoom()) if rooms else EncodingRoom(),
            stalled=tuple(member.peers.stalled(members)),
        )
        if state != self._published:
            self._published = state
            member.link.push_state(state)

    def announce_removal(self) -> None:
        """Tell the gateways that this node was removed, which makes them drain and exit."""
        self._is_removed = True
        self.publish()

    def announce_provisioned(self) -> None:
        """Report that the catalog matches ``Config.provisioning``, so the gateways may serve."""
        self._is_provisioned = True
        self.publish()

    def switch_generation(self, keep_old_s: float = _OLD_GENERATION_S) -> None:
        """Announce a new catalog generation, and delete the older ones after ``keep_old_s``."""
        self.publish()
        self._member.consensus.ticker.tick_soon()  # The published position names the generation.
        self._loop.call_later(keep_old_s, self._remove_old_generations)

    def _read[T](self, query: Callable[[View], T], fallback: T) -> T:
        # If a row is corrupt, the gateways get the fallback. The value is only a hint to them.
        # Apply or the scrub handles the corruption.
        with suppress(Corruption), self._member.store.view() as view:
            return query(view)
        return fallback

    def _other_domains(self) -> tuple[str, ...] | None:
        """Return the S3 domains of other members that differ from this node's.

        The result is None until the leader or a majority has reported. The leader is added
        explicitly, because an outdated member list may not contain it.
        """
        member = self._member
        members = member.raft.members
        leader = member.raft.leader
        nodes = members.nodes if leader is None else members.nodes | {leader}
        domains = {
            node: report.settings.get(DOMAIN_FLAG, "")
            for node in nodes - {member.node}
            if (report := member.peers.report(NodeId(node))) is not None
        }
        if leader in domains or members.is_majority({member.node, *domains}):
            served = set(",".join(domains.values()).split(","))
            return tuple(sorted(served - {"", *self._domain.split(",")}))
        return None

    def _remove_old_generations(self) -> None:
        # This runs in a thread, because unlinking a large file can outlast an election timeout.
        if not self._member.consensus.ticker.is_stopped:
            removal = self._loop.run_in_executor(None, self._member.store.remove_old_generations)
            removal.add_done_callback(self._retry_failed_cleanup)

    def _retry_failed_cleanup(self, removal: asyncio.Future[None]) -> None:
        try:
            removal.result()
        except OSError as error:
            log.warning("core.catalog.old_stays", why=str(error))
            if self._cleanup_retry is not None:
                self._cleanup_retry.cancel()  # One attempt removes all old generations.
            self._cleanup_retry = self._loop.call_later(
                _OLD_GENERATION_S, self._remove_old_generations
            )
