"""Makes the members run their ``--master-key-command`` again, before a rotation."""

import asyncio
from collections.abc import Callable
from typing import Final

from sos.base.errors import Conflict
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import IdSource
from sos.base.timing.shared_runs import SharedRuns
from sos.catalog.schema.model import NodeId
from sos.cluster.local_member import LocalMember
from sos.cluster.peers.messages import KeyCommandEnded, RunKeyCommand
from sos.config.key_command import COMMAND_S_MAX

_ANSWER_S_MAX: Final = COMMAND_S_MAX + 3.0
_REQUEST_BYTES: Final = 8


class KeyCommandRuns:
    """Sends requests for a run to other members, and answers theirs."""

    def __init__(
        self, member: LocalMember, *, ids: IdSource, report: Callable[[], None], is_drive: bool
    ) -> None:
        """``report`` sends this node's report, with the ids of its keys, to all peers."""
        self._member = member
        self._ids = ids
        self._report = report
        self._is_drive = is_drive
        self._own = SharedRuns(self._run, pause_s=0.0)
        self._waiting: dict[tuple[NodeId, bytes], asyncio.Future[str]] = {}
        self._answering: set[asyncio.Task[None]] = set()

    async def run_everywhere(self) -> None:
        """Run the command on each reachable member that has one. Raises: Conflict."""
        member = self._member
        names = {NodeId(row.node): row.name for row in member.raft.members.members}
        problems = {member.node: await self._own.next_result()}
        if not problems[member.node]:
            peers = [node for node in names if node != member.node and self._has_command(node)]
            problems = dict(zip(peers, await asyncio.gather(*map(self._ask, peers)), strict=True))
        if failures := [f"{names.get(node, node)}: {why}" for node, why in problems.items() if why]:
            raise Conflict(f"the master key was not changed: {'; '.join(failures)}")

    def take_request(self, peer: NodeId, sent: RunKeyCommand) -> None:
        task = self._member.start_task(self._answer(peer, sent.request))
        self._answering.add(task)
        task.add_done_callback(self._answering.discard)

    def take_answer(self, peer: NodeId, sent: KeyCommandEnded) -> None:
        if (answer := self._waiting.get((peer, sent.request))) is not None and not answer.done():
            answer.set_result(sent.problem)

    def _has_command(self, peer: NodeId) -> bool:
        report = self._member.peers.report(peer)
        return report is not None and report.has_key_command

    async def _ask(self, peer: NodeId) -> str:
        """Return the peer's problem, or "" once its report shows the keys that it has read."""
        request = self._ids.random_bytes(_REQUEST_BYTES)
        answer: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._waiting[peer, request] = answer
        try:
            self._member.raft.send_app(peer, RunKeyCommand(request).encode())
            async with asyncio.timeout(_ANSWER_S_MAX):
                return await answer
        except TimeoutError:
            return f"did not answer within {_ANSWER_S_MAX:g} s"
        finally:
            del self._waiting[peer, request]

    async def _answer(self, peer: NodeId, request: bytes) -> None:
        # The peer of a drive is another drive, which has stored its result in their shared memory.
        problem = "" if self._is_drive else await self._own.next_result()
        if not self._member.consensus.ticker.is_stopped:
            self._report()
            self._member.raft.send_app(peer, KeyCommandEnded(request, problem).encode())

    async def _run(self) -> str:
        keys = self._member.master_keys
        if keys.wrapper.command is None:
            return ""
        if problem := await keys.wrapper.run_command(keys.needed()):
            log.warning("master_key.command_failed", why=problem)
        return problem
