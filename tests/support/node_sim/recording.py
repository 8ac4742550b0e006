"""Runs operations on simulated gateways, and records them as a history for the checkers."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from copy import replace
from typing import TYPE_CHECKING, Any, Final

from sos.base.errors import OutcomeUnknown, Unavailable
from tests.support.checkers.history import WRITES, Op
from tests.support.checkers.walks import Page, reads

if TYPE_CHECKING:
    from tests.support.node_sim.processes import SimGateway
    from tests.support.raft_sim.world import World

_DEADLINE_S: Final = 14.0  # longer than the commit deadline, so the server responds first

Work = Callable[[], Coroutine[Any, Any, Sequence[Op]]]
# Called with the outcome and, if that is "ok", the answered operations.
Ended = Callable[[str, Sequence[Op]], None]


class Refused(Exception):
    """A response that reveals nothing about a key, for a request that had no effect."""


class Recorder:
    """The history of one run."""

    def __init__(self, world: World) -> None:
        self.ops: list[Op] = []
        self.pages: list[Page] = []
        self.wrong: list[str] = []  # invalid responses, each with the promise that it breaks
        self._pending: dict[int, Sequence[Op]] = {}
        self._world = world
        self._numbers = 0

    def number(self) -> int:
        """Return a new number for an operation, or for the unique bytes that it writes."""
        self._numbers += 1
        return self._numbers

    def named_keys(self) -> list[str]:
        """Return every key that an operation has used, in order."""
        ops = [*self.ops, *(op for ops in self._pending.values() for op in ops)]
        return sorted({key for op in ops for key in (op.key, *op.keys) if key})

    def history(self) -> list[Op]:
        """Return all operations so far. An unanswered operation may have taken effect."""
        pending = [op for ops in self._pending.values() for op in ops]
        return [*self.ops, *pending, *reads(self.pages, self.named_keys())]

    def attempt(self, gateway: SimGateway, ops: Sequence[Op], work: Work, ended: Ended) -> None:
        """Run ``work`` once on ``gateway``.

        ``work`` performs ``ops`` and returns them with their results, omitting the refused ones.
        """
        loop, name = gateway.loop, self.number()
        is_over = False

        def over(outcome: str, done: Sequence[Op] = ()) -> None:
            nonlocal is_over
            if is_over:
                return
            is_over = True
            loop.death_callbacks.pop(name, None)
            del self._pending[name]
            self._world.count(f"op_{outcome}")
            self._world.note(f"{' '.join([f'{op.kind.value} {op.id}' for op in ops])} {outcome}")
            if outcome == "unknown":
                self.ops += ops
            done = [replace(op, returned=self._world.now) for op in done]
            self.ops += done
            self._world.count("write_ok", sum(op.kind in WRITES for op in done))
            ended(outcome, done)

        async def run() -> None:
            try:
                async with asyncio.timeout(_DEADLINE_S):
                    answers = await work()
            except OutcomeUnknown, TimeoutError:
                over("unknown")
            except (Unavailable, Refused) as refused:
                self._world.count(f"refused_{type(refused).__name__}")
                over("failed")
            else:
                travel_s = self._world.load.uniform(0.0001, 0.001)
                self._world.at(travel_s, lambda: over("ok", answers))

        self._pending[name] = ops
        loop.death_callbacks[name] = lambda: over("unknown")
        loop.call_soon(lambda: loop.create_task(run()))
