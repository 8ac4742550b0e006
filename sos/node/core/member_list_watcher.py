"""Reacts to changes of Raft's member list, including this node's own promotion and removal."""

import asyncio
from functools import partial
from typing import Final

from sos.base.concurrency import SerialTask
from sos.base.errors import FatalStop, NodeRemoved
from sos.base.limits import DRAIN_S_MAX
from sos.base.reporting.telemetry import log
from sos.cluster.bootstrap import quarantine
from sos.cluster.bootstrap.only_member import OnlyMember
from sos.cluster.local_member import LocalMember
from sos.host.storage.disk_interface import Disk
from sos.node.core.gateway_state import GatewayState

# A removed node keeps running this long, so that it can answer the request that removed it.
_REMOVAL_GRACE_S: Final = 1.5


class MemberListWatcher:
    """Keeps the transport, the data directory and the gateways in step with the member list."""

    def __init__(
        self,
        member: LocalMember,
        gateway_state: GatewayState,
        *,
        disk: Disk,
        data: str,
        was_member_at_start: bool,
    ) -> None:
        self._member = member
        self._gateway_state = gateway_state
        self._disk = disk
        self._data = data
        self._only_member = OnlyMember(disk, data)
        self._marking = SerialTask()
        self._pruning = SerialTask()
        self._was_member_at_start = was_member_at_start
        self._has_been_listed = False
        self._loop = asyncio.get_running_loop()
        self.last_seen = member.raft.members
        self.removal_reason: str | None = None  # Set once this node has been removed.

    def refresh(self) -> None:
        """Dial the current members and reject removed ones. Shut down if this node was removed."""
        member = self._member
        self.last_seen = member.raft.members
        try:
            self._update_only_member_marker()
            member.membership.discovery.update()
            if not self._has_been_listed and member.membership.discovery.is_listed:
                self._on_first_listed()
        except NodeRemoved as error:
            self._on_removed(error)
        except FatalStop as error:
            # The disk was rolled back or cloned, so this node must not send anything more.
            member.stop(error)
        self._gateway_state.publish()

    async def finish_writes(self) -> None:
        await self._marking.wait()
        await self._pruning.wait()

    def _update_only_member_marker(self) -> None:
        """Record on disk whether this node is the only voter, which no other node could rebuild.

        Other voters count only once the list that names them is applied, because only then do
        they hold every entry.
        """
        raft = self._member.raft
        is_only = raft.members.voters == {self._member.node}
        if not is_only and not raft.is_list_applied:
            return
        mark = partial(self._only_member.mark, is_only=is_only)
        if is_only and not self._marking.is_running:
            # The marker must be durable before the next write is acknowledged. Blocking the event
            # loop is harmless here, because no other voter could start an election.
            mark()
        elif self._marking.is_running or self._only_member.is_marked:
            self._marking.request(partial(asyncio.to_thread, mark))

    def _on_first_listed(self) -> None:
        if not self._was_member_at_start:
            self._member.consensus.transport.reset_boot_numbers()
        self._pruning.request(self._prune_quarantine)
        self._has_been_listed = True

    async def _prune_quarantine(self) -> None:
        """Now that this node is a member, it needs only its newest quarantined directories."""
        try:
            await asyncio.to_thread(quarantine.drop_oldest, self._disk, self._data)
        except OSError as error:
            log.warning("core.quarantine.stays", why=str(error))

    def _on_removed(self, error: FatalStop) -> None:
        """Drain the gateways after a grace period. The node exits with the last gateway."""
        if self.removal_reason is not None:
            return
        self.removal_reason = str(error)
        log.error("core.removed", why=str(error))
        self._member.membership.change_requests.end()
        self._loop.call_later(_REMOVAL_GRACE_S, self._gateway_state.announce_removal)
        self._loop.call_later(_REMOVAL_GRACE_S + DRAIN_S_MAX, self._member.stop, error)
