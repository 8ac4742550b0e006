"""Attempts at gateways, written down as the history that the checkers judge."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from sos.base.errors import OutcomeUnknown, Unavailable
from tests.support.checkers.history import WRITES, Op
from tests.support.checkers.walks import Page, reads

if TYPE_CHECKING:
    from tests.support.node_sim.processes import SimGateway
    from tests.support.raft_sim.world import World

_DEADLINE_S: Final = 14.0  # above the server's own commit deadline, so that it answers by itself

Work = Callable[[], Coroutine[Any, Any, Sequence[Op]]]
Ended = Callable[[str, Sequence[Op]], None]  # the outcome; if it is "ok", what was answered


class Refused(Exception):
    """An answer that says nothing about a key, and that nothing was done."""


class Recorder:
    """The history of one run."""

    def __init__(self, world: World) -> None:
        self.ops: list[Op] = []
        self.pages: list[Page] = []
        self.wrong: list[str] = []  # answers that no client may get, with their promise
        self._pending: dict[int, Sequence[Op]] = {}
        self._world = world
        self._numbers = 0

    def number(self) -> int:
        """A new one, for an operation or for bytes that only it writes."""
        self._numbers += 1
        return self._numbers

    def named_keys(self) -> list[str]:
        """Every key that any operation named, in order."""
        ops = [*self.ops, *(op for ops in self._pending.values() for op in ops)]
        return sorted({key for op in ops for key in (op.key, *op.keys) if key})

    def history(self) -> list[Op]:
        """Every operation so far; one that has no answer yet may have taken effect."""
        pending = [op for ops in self._pending.values() for op in ops]
        return [*self.ops, *pending, *reads(self.pages, self.named_keys())]

    def attempt(self, gateway: SimGateway, ops: Sequence[Op], work: Work, ended: Ended) -> None:
        """Do ``work`` once at ``gateway``. It does all of ``ops`` and returns them answered, without those refused."""
        loop, name = gateway.loop, self.number()
        is_over = False

        def over(outcome: str, done: Sequence[Op] = ()) -> None:
            nonlocal is_over
            if is_over:
                return
            is_over = True
            loop.mourners.pop(name, None)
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
            except (OutcomeUnknown, TimeoutError):
                over("unknown")
            except (Unavailable, Refused) as refused:
                self._world.count(f"refused_{type(refused).__name__}")
                over("failed")
            else:
                travel_s = self._world.load.uniform(0.0001, 0.001)
                self._world.at(travel_s, lambda: over("ok", answers))

        self._pending[name] = ops
        loop.mourners[name] = lambda: over("unknown")
        loop.call_soon(lambda: loop.create_task(run()))
