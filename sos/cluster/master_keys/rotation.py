"""Adopts the first master key, rotates to a new one, and drives rewrapping on the leader.

All progress is in the catalog, so the next leader continues where the last one stopped.
"""

import asyncio
from typing import Final

from sos.base.errors import Conflict, OutcomeUnknown, StartRefused, Unavailable
from sos.base.names.kms_key import MASTER_KEY_SETTING
from sos.base.reporting.telemetry import RateLimitedLog, log
from sos.base.timing.clock import Clock
from sos.catalog.schema.commands import AdoptMasterKey
from sos.catalog.schema.model import NodeId
from sos.catalog.schema.results import Done
from sos.catalog.schema.tables import MASTER_KEYS
from sos.catalog.store.writing.wrapped_keys import next_batch
from sos.cluster.local_member import LocalMember
from sos.cluster.master_keys.command_runs import KeyCommandRuns
from sos.cluster.master_keys.status import member_keys
from sos.cluster.peers.state import REPORT_S

# A member reports a changed key file within this many report intervals.
_REPORTS_AWAITED: Final = 4


class MasterKeyRotation:
    """Runs on every member. It also stops a node that lacks a key which the cluster needs."""

    def __init__(self, member: LocalMember, clock: Clock, commands: KeyCommandRuns) -> None:
        self._commands = commands
        self._member = member
        self._keys = member.master_keys
        self._seldom = RateLimitedLog(clock)
        self._task: asyncio.Task[None] | None = None

    def check_at_start(self) -> None:
        """Raise StartRefused if it is certain already that a key is missing.

        The catalog of a new member, or one that is behind its journal, may still name a key that
        has been retired since. The check is then made after the first read barrier.
        """
        member = self._member
        if not self._keys.missing():
            return
        is_listed = any(row.node == member.node for row in member.store.members().members)
        is_current = is_listed and member.store.applied()[0] >= member.consensus.journal.last_index
        if is_current or not self._keys.wrapper.key_ids():
            raise StartRefused(self._keys.describe_missing())

    def start(self) -> None:
        self._task = self._member.start_task(self._run())

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def rotate(self) -> bool:
        """Make this node's newest unused key the current one. Return False if it has none.

        Members that have a key command run it first.

        Raises: Conflict, Unavailable, OutcomeUnknown.
        """
        if not await self._member.passes_barrier():
            raise Unavailable("no majority confirmed a leader")
        await self._commands.run_everywhere()
        state = self._keys.state()
        if state is None:
            raise Conflict(
                f"this cluster has no master key yet: start every node with {MASTER_KEY_SETTING}"
            )
        used = (*state.key_ids, *state.retired)
        configured = self._keys.wrapper.key_ids()
        unused = [key_id for key_id in configured if key_id not in used]
        if self._keys.wrapper.problem:
            raise Conflict(self._keys.wrapper.problem)
        if not unused:
            return False
        if state.current in configured[configured.index(unused[-1]) :]:
            # Such a key may be configured only to restore an old backup, and may have leaked.
            if state.position is not None:
                return False  # The caller follows the rotation that is under way.
            raise Conflict(
                f"the master key was not changed: key {unused[-1]} is listed before the current "
                f"key, so it counts as older. Put the new key last in {MASTER_KEY_SETTING}"
            )
        await self._require_everywhere((*state.key_ids, unused[-1]))
        command = AdoptMasterKey(key_id=unused[-1], replaces=state.current)
        if await self._member.propose(command) != Done():
            raise Conflict("another request changed the master key first: try again")
        log.info("master_key.rotating", key_id=command.key_id, replaces=command.replaces)
        await self._member.passes_barrier()  # The caller reads the progress from this node next.
        return True

    async def _require_everywhere(self, key_ids: tuple[str, ...]) -> None:
        """Raise Conflict unless every member reports all these keys soon."""
        for _ in range(_REPORTS_AWAITED):
            if not self._obstacles(key_ids):
                return
            await asyncio.sleep(REPORT_S)
        if obstacles := self._obstacles(key_ids):
            raise Conflict(
                f"the master key was not changed: {'; '.join(obstacles)}. Every member must run, "
                f"and have both the old and the new key in {MASTER_KEY_SETTING}"
            )

    def _obstacles(self, key_ids: tuple[str, ...]) -> list[str]:
        obstacles = []
        for row in member_keys(self._member):
            if row.keys is None:
                obstacles.append(f"{row.name} is not reachable")
            elif lacking := [key_id for key_id in key_ids if key_id not in row.keys]:
                obstacles.append(f"{row.name} does not have key {' and '.join(lacking)}")
        return obstacles

    async def _run(self) -> None:
        while True:
            try:
                if self._keys.missing():
                    await self._stop_if_still_missing()
                elif self._member.raft.is_leader and await self._lead():
                    continue
            except (Unavailable, OutcomeUnknown) as error:
                self._seldom.warning("master_key.delayed", "", why=str(error))
            await self._member.consensus.ticker.sleep(REPORT_S)

    async def _stop_if_still_missing(self) -> None:
        """Raise StartRefused if a key is missing for a catalog that is known to be current."""
        self._seldom.warning("master_key.missing", "", why=self._keys.describe_missing())
        member = self._member
        if member.membership.discovery.is_listed:
            is_certain = await member.passes_barrier()
        else:  # A learner passes no barrier, so it relies on the leader's report.
            report = member.peers.report(NodeId(member.raft.leader or ""))
            needed = () if report is None else report.master_keys_needed
            is_certain = any(key_id in needed for key_id in self._keys.missing())
        if is_certain and self._keys.missing():
            raise StartRefused(self._keys.describe_missing())

    async def _lead(self) -> bool:
        """Commit the next step, if there is one. Return whether another may follow at once."""
        member = self._member
        with member.store.view() as view:
            state = view.get(MASTER_KEYS, None)
            has_pass = state is not None and state.position is not None
            batch = next_batch(view, state, self._keys.wrapper) if state and has_pass else None
        if state is None:
            return await self._adopt()
        if batch is None or await member.propose(batch) != Done():
            return False
        # The result arrives before views show the batch. Wait for it, because apply would reject
        # the same batch a second time.
        await member.passes_barrier()
        if (state := self._keys.state()) is not None and state.position is None:
            log.info("master_key.rewrapped", key_id=state.current, rows=state.rows_rewrapped)
        return True

    async def _adopt(self) -> bool:
        """Adopt the newest key that every member has, if there is one."""
        shared = [key for key in self._keys.wrapper.key_ids() if not self._obstacles((key,))]
        if not shared:
            return False
        is_adopted = await self._member.propose(AdoptMasterKey(key_id=shared[-1], replaces=""))
        if is_adopted != Done():
            return False
        log.info("master_key.adopted", key_id=shared[-1])
        return True
