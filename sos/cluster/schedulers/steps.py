"""Runs the work that the leader does by proposing commands, one bounded step at a time."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable

from msgspec import Struct

from sos.base.errors import OutcomeUnknown, Unavailable
from sos.base.reporting.telemetry import log
from sos.catalog.schema.commands import Command
from sos.catalog.schema.results import Result
from sos.catalog.store.reading.views import View
from sos.cluster.time.trusted_clock import ClusterTime
from sos.status.status_types import Pending


class StepWork(Struct, frozen=True, kw_only=True):
    """One kind of stepwise work. Its progress is in the catalog, so a new leader continues it.

    The functions run on Raft's event loop, and must be quick. Their time is None while the
    cluster's time is unknown. A command must be safe to repeat.
    """

    due: Callable[[View, ClusterTime | None], Iterable[Command]]
    # Returns the step that directly follows a committed step, so that ``due`` need not search.
    following: Callable[[View, ClusterTime | None, Command, Result], Command | None] = lambda *_: (
        None
    )
    pending: Callable[[View], Iterable[Pending]] = lambda _: ()  # Any node may call this.
    # Discards what this node observed while it was the leader.
    reset: Callable[[], None] = lambda: None
    failure_event: str = "core.propose.later"


class StepRunner:
    """Proposes the steps of a ``StepWork`` one at a time, so a write waits for at most one."""

    def __init__(
        self,
        work: StepWork,
        *,
        open_view: Callable[[], View],
        propose: Callable[[Command], Awaitable[Result]],
        read_time: Callable[[], ClusterTime | None],
    ) -> None:
        self.work = work
        self.running: asyncio.Task[None] | None = None
        self._open_view = open_view
        self._propose = propose
        self._read_time = read_time
        self._is_search_due = False

    def reset(self) -> None:
        """Stop, because this node has gained or lost leadership."""
        if self.running is not None:
            self.running.cancel()
        self.running = None
        self.work.reset()

    def update(self, view: View, time: ClusterTime | None) -> None:
        """Start the steps that are due.

        If steps are running, their next batch includes the search.
        """
        self._is_search_due = self.running is not None and not self.running.done()
        if not self._is_search_due and (steps := list(self.work.due(view, time))):
            self.running = asyncio.get_running_loop().create_task(self._run(steps))
            # A bug or corruption reaches the event loop's handler, which stops the process.
            self.running.add_done_callback(lambda task: task.cancelled() or task.result())

    async def _run(self, steps: list[Command]) -> None:
        while steps:
            committed = []
            for step in steps:
                try:
                    committed.append((step, await self._propose(step)))
                except (Unavailable, OutcomeUnknown) as error:
                    # A later update finds the step again.
                    log.info(self.work.failure_event, command=type(step).__name__, why=str(error))
                    return
            steps = self._next_batch(committed)

    def _next_batch(self, committed: list[tuple[Command, Result]]) -> list[Command]:
        time = self._read_time()
        with self._open_view() as view:
            following = (
                self.work.following(view, time, step, result) for step, result in committed
            )
            steps = [step for step in following if step is not None]
            if steps and self._is_search_due:
                self._is_search_due = False
                return list(dict.fromkeys([*self.work.due(view, time), *steps]))
        return steps
