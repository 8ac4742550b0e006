"""The leader's runner of stepwise work: turns, failures and changes of leader."""

import asyncio
from collections import Counter
from contextlib import nullcontext

from sos.base.errors import Unavailable
from sos.cluster.schedulers.steps import StepRunner, StepWork


def run(left, after_first):
    """Return the steps that one update leads to. ``left`` counts the steps of each subject."""
    proposed = []

    async def propose(step):
        await asyncio.sleep(0)
        left[step] -= 1
        proposed.append(step)
        if len(proposed) == 1:
            after_first(runner)

    async def update():
        runner.update(None, 0)
        await asyncio.wait([runner.running])

    work = StepWork(
        due=lambda *_: +left,
        following=lambda view, now_ms, step, result: step if left[step] else None,
    )
    runner = StepRunner(work, open_view=nullcontext, propose=propose, read_time=lambda: None)
    asyncio.run(update())
    return "".join(proposed)


def test_work_that_becomes_due_takes_turns_with_a_long_task():
    left = Counter(a=4)

    def add(runner):
        left["b"] = 2
        runner.update(None, 0)

    assert run(left, add) == "aababa"


def test_a_former_leader_proposes_no_further_step():
    assert run(Counter(a=4), StepRunner.reset) == "a"


def test_a_failed_step_waits_for_the_next_update():
    def fail(_):
        raise Unavailable("no majority")

    assert run(Counter(a=4, b=1), fail) == "a"
