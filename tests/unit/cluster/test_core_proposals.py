"""The retries of the commands that a core proposes itself."""

import asyncio

from sos.base.timing.clock import SystemClock
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.commands import RaiseGcWatermark
from sos.cluster.requests.proposer import CoreProposals
from sos.link.protocol import Answer


class _Leaderless:
    """Refuses at once, as the proposer of a node that knows no leader does."""

    attempts = 0

    def submit(self, rows, origin):
        self.attempts += 1
        for request_id, *_ in rows:
            origin.answer(request_id, Answer.NO_LEADER)


def test_retries_do_not_multiply_while_there_is_no_leader():
    """Two pending commands share one attempt every 25 ms."""
    proposer, clock = _Leaderless(), SystemClock()

    async def retry():
        proposals = CoreProposals(
            proposer, clock=clock, slowdown=Slowdown(), session=bytes(8), applied=lambda: 0
        )
        command, began_s = RaiseGcWatermark(watermark_index=1), clock.monotonic()
        tasks = [asyncio.create_task(proposals.propose(command)) for _ in range(2)]
        while proposer.attempts < 22:  # noqa: ASYNC110 - the fake has no event
            await asyncio.sleep(0.01)
        for task in tasks:
            task.cancel()
        return clock.monotonic() - began_s

    # The first two attempts are no retries.
    assert asyncio.run(retry()) > 19 * 0.025
