"""Fences a node that a forced recovery has left behind in an earlier epoch.

See docs/internals/raft.md.
"""

import asyncio
from collections.abc import Callable
from copy import replace

from sos.base.errors import EXIT_REMOVED, FatalStop, StartRefused
from sos.base.reporting.telemetry import log
from sos.cluster.bootstrap.identity import DataDirectory, left_behind_message
from sos.cluster.local_member import LocalMember
from sos.cluster.recovery.directory_checks import is_journal_unused
from sos.raft.epochs import count_of


def stop_left_behind(
    directory: DataDirectory, epoch: int, *, data: str, stop: Callable[[BaseException], None]
) -> None:
    """Stop this node, and make it refuse to start until an operator intervenes.

    Nodes that were left behind could otherwise form a quorum of their own, and acknowledge writes
    that the recovered cluster never sees.
    """
    try:
        directory.write_left_behind(epoch)
    except (StartRefused, FatalStop) as error:  # The next start will learn of the epoch again.
        log.error("core.left_behind.unsaved", why=str(error))
    stop(FatalStop(left_behind_message(data), exit_code=EXIT_REMOVED))


class EpochFence:
    """Decides what a formed node does when the transport meets a peer from a later epoch."""

    def __init__(
        self,
        member: LocalMember,
        *,
        directory: DataDirectory,
        data: str,
        refresh_member_list: Callable[[], None],
    ) -> None:
        self._member = member
        self._directory = directory
        self._data = data
        self._refresh_member_list = refresh_member_list
        self._check: asyncio.Task[None] | None = None

    @property
    def is_checking(self) -> bool:
        """Whether this node may have been left behind, and so must not accept writes."""
        return self._check is not None

    def on_later_epoch(self, epoch: int, peer: str) -> None:
        """Check whether this node was left behind. ``peer`` is a listed member in ``epoch``."""
        if self._check is None:
            self._check = asyncio.get_running_loop().create_task(self._decide(epoch, peer))
            self._member.consensus.ticker.tick_soon()  # This withdraws the published position.

    async def _decide(self, epoch: int, peer: str) -> None:
        member = self._member
        try:
            # The local log may lack the entry that removed the peer, so catch up with the leader
            # first. Without a leader, the local log decides.
            while not await member.passes_barrier() and member.last_leader is not None:
                pass
            self._refresh_member_list()
            if not member.consensus.transport.is_left_behind(epoch, peer):
                log.info("core.epoch.ignored", epoch=count_of(epoch), by=peer)
            elif member.membership.discovery.is_listed or not is_journal_unused(
                member.consensus.journal
            ):
                stop_left_behind(self._directory, epoch, data=self._data, stop=member.stop)
            else:
                self._adopt(epoch)
        finally:
            self._check = None

    def _adopt(self, epoch: int) -> None:
        """Move to ``epoch``. That is safe for a node that was never a member and has no entries."""
        transport = self._member.consensus.transport
        self._directory.write_epoch(epoch)
        transport.set_identity(replace(transport.identity, epoch=epoch))
        log.info("core.epoch.followed", epoch=count_of(epoch))
