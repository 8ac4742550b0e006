"""Answers `sos member may-stop`, based on fresh evidence that the other members' disks work.

The status is not such evidence: a disk may have failed a moment ago, or hours ago while it was spun
down. Each remaining member must therefore complete two kinds of synced write that began after the
request.

First, the member applies a new log entry that changes nothing, which it does only after it has
synced the entry. Second, it writes to each of its blob directories. It also samples the sizes of
its files if it has not done so since its start (``write_checks``).

The pure ``reasons_not_to_stop`` then decides, and treats the members without evidence as failed.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

from sos.base.disk_health import write_check_s_max
from sos.base.errors import OutcomeUnknown, Unavailable
from sos.base.timing.shared_runs import SharedRuns
from sos.catalog.schema.commands import RaiseGcWatermark
from sos.catalog.schema.model import NodeId
from sos.cluster.local_member import LocalMember
from sos.cluster.monitors.write_checks import CHECK_PAUSE_S
from sos.status.drive_types import DriveState
from sos.status.status_types import MemberStatus, parse_status
from sos.status.stop_check import is_down, reasons_not_to_stop

_STATUS_PAUSE_S: Final = 0.1  # A status is built on Raft's event loop.
_NO_CHANGE: Final = RaiseGcWatermark(watermark_index=0)
_NOT_COMMITTED: Final = "no majority has synced a test write to the log"


class StopChecks:
    """Runs the checks. Concurrent requests share their log entries and their status reads."""

    def __init__(
        self, member: LocalMember, status: Callable[[], Awaitable[dict[str, Any]]]
    ) -> None:
        self._member = member
        self._statuses = SharedRuns(status, pause_s=_STATUS_PAUSE_S)
        self._entries = SharedRuns(self._try_commit, pause_s=CHECK_PAUSE_S)

    async def reasons_not_to_stop(self, name: str) -> list[str]:
        """Return why the cluster needs the member ``name`` now, or nothing if it may stop.

        The answer takes at most ``write_check_s_max``. No sleeping disk is woken if the status
        alone decides.
        """
        status = parse_status(await self._statuses.next_result())
        if (reasons := reasons_not_to_stop(status, name)) or is_down(status.members, name):
            return reasons
        loop = asyncio.get_running_loop()
        checks = self._member.write_checks
        may_sleep = any(row.may_sleep for row in status.members)
        deadline = loop.time() + write_check_s_max(may_sleep=may_sleep)
        entry = asyncio.create_task(self._commit_with_retries())
        writes = {
            row.node: asyncio.create_task(checks.ask(NodeId(row.node)))
            for row in _other_reachable_members(status.members, name)
        }
        try:
            # The test writes can put a member behind for a moment, for example while its disk spins
            # up. A refusal is therefore final only at the deadline, or once a write has failed and
            # no other evidence is outstanding.
            while True:
                status = parse_status(await self._statuses.next_result())
                index = entry.result() if entry.done() else None
                results = {node: write.result() for node, write in writes.items() if write.done()}
                unproven = [
                    row.name
                    for row in _other_reachable_members(status.members, name)
                    if not _has_evidence(row, index, results)
                ]
                # A node exits on an I/O error, so only the supervisor of its drive can report it.
                broken = {
                    drive.name for drive in status.drives if drive.state == DriveState.IO_ERRORS
                }
                failed = {
                    row.name
                    for row in status.members
                    if row.node in writes and (results.get(row.node) is False or row.name in broken)
                }
                reasons = reasons_not_to_stop(status, name, unproven=failed.union(unproven))
                is_final = bool(failed) and failed.issuperset(unproven)
                if index is not None and (is_final or not reasons):
                    return reasons
                if loop.time() >= deadline:
                    return [*reasons, _NOT_COMMITTED] if index is None else reasons
        finally:
            for task in (entry, *writes.values()):
                task.cancel()

    async def _commit_with_retries(self) -> int:
        """Commit a new entry, and return an index at or after it."""
        while (index := await self._entries.next_result()) is None:
            pass  # A disk that spins up can outlast a commit's deadline, or cause an election.
        return index

    async def _try_commit(self) -> int | None:
        try:
            await self._member.propose(_NO_CHANGE)
        except Unavailable, OutcomeUnknown:
            return None
        return self._member.raft.applied_index if await self._member.passes_barrier() else None


def _other_reachable_members(rows: list[MemberStatus], name: str) -> list[MemberStatus]:
    return [row for row in rows if row.is_listed and row.reachable and row.name != name]


def _has_evidence(row: MemberStatus, index: int | None, results: Mapping[str, bool]) -> bool:
    """Return whether the member has completed the test writes that it can have completed.

    ``index`` is None until the log entry commits. A member cannot apply the entry before that, so
    only its write check counts then.
    """
    has_written = results.get(row.node, False)
    if index is None:
        return has_written
    return (row.applied_index or 0) >= index and has_written
