"""Others went on after a `sos recover`: what a node does that hears of it (protocols.md 1.4; decisions 81, 82)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from sos.base.errors import EXIT_REMOVED, FatalStop, StartRefused
from sos.base.telemetry import log
from sos.cluster.bootstrap.identity import DataDirectory, left_behind_words
from sos.node.startup import is_unused
from sos.raft.epochs import count_of
from sos.raft.log.journal import FileJournal
from sos.raft.transport.node_transport import NodeTransport

if TYPE_CHECKING:
    from sos.node.replica import Member


def end_left_behind(
    directory: DataDirectory, epoch: int, *, data: str, stop: Callable[[BaseException], None]
) -> None:
    """What this node could still acknowledge, with others like it, the cluster would not have; so it ends, and its
    next starts are refused until a person decides."""
    try:
        directory.write_left_behind(epoch)
    except (StartRefused, FatalStop) as error:  # it will hear of it again
        log.error("core.left_behind.unsaved", why=str(error))
    stop(FatalStop(left_behind_words(data), exit_code=EXIT_REMOVED))


class LaterEpochs:
    """Of one formed node; the transport tells who goes on without it."""

    def __init__(
        self,
        member: Member,
        *,
        directory: DataDirectory,
        journal: FileJournal,
        transport: NodeTransport,
        data: str,
        stop: Callable[[BaseException], None],
    ) -> None:
        self._member = member
        self._directory = directory
        self._journal = journal
        self._transport = transport
        self._data = data
        self._stop = stop
        self._decision: asyncio.Task[None] | None = None

    @property
    def are_in_doubt(self) -> bool:
        """Whether this node may have stayed behind: what it acknowledges now, the cluster might not have."""
        return self._decision is not None

    def heard(self, epoch: int, by: str) -> None:
        """As far as this node's log tells, member ``by`` goes on in ``epoch`` without it."""
        if self._decision is None:
            self._decision = asyncio.get_running_loop().create_task(self._decide(epoch, by))

    async def _decide(self, epoch: int, by: str) -> None:
        """The log may lack the list that removed ``by``; a leader has it. Without one there is nobody to ask."""
        member = self._member
        try:
            while not await member.passes_barrier() and member.last_leader is not None:
                pass
            member.follow_list()
            if not self._transport.is_left_behind(epoch, by):
                log.info("core.epoch.ignored", epoch=count_of(epoch), by=by)
            elif member.contacts.is_listed or not is_unused(self._journal):
                end_left_behind(self._directory, epoch, data=self._data, stop=self._stop)
            else:
                self._follow(epoch)
        finally:
            self._decision = None

    def _follow(self, epoch: int) -> None:
        """No list ever named this node and it has no entry: it waits for whoever leads there."""
        self._directory.write_epoch(epoch)
        self._transport.set_identity(replace(self._transport.identity, epoch=epoch))
        log.info("core.epoch.followed", epoch=count_of(epoch))
