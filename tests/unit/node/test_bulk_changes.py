"""The order and the failures of the changes of one bulk request."""

import asyncio
from functools import partial

import pytest

from sos.base.errors import Unavailable
from sos.node.bulk.changes import changes_of
from sos.service.ingest.messages import Outcome, Status, decode


class Call:
    def __init__(self):
        self.audited = []
        self.statuses = None

    def audit(self, outcome, _subject):
        self.audited.append(outcome)

    async def send_message(self, message):
        self.statuses = [decode(Outcome, outcome).status for outcome in message]


async def append(history, number, delay):
    for _ in range(delay):
        await asyncio.sleep(0)
    if len(history) != number:
        return Outcome(status=Status.OUT_OF_ORDER)
    history.append(number)
    return Outcome(status=Status.DONE)


def test_overlapping_change_that_overtakes_is_repeated_and_audited_once():
    call, history = Call(), []

    async def run():
        async with changes_of(call, "bucket") as changes:
            for number, delay in enumerate([20, 0, 5, 0]):
                change = partial(append, history, number, delay)
                await changes.start("k", change, overlaps=number > 0)

    asyncio.run(run())

    assert history == [0, 1, 2, 3]
    assert call.statuses == [Status.DONE] * 4
    assert call.audited == ["done"] * 4


def test_error_of_a_change_ends_the_request_before_the_rest_starts():
    call, started = Call(), []

    async def fail(number):
        started.append(number)
        raise Unavailable("no leader")

    async def run():
        async with changes_of(call, "bucket", concurrent_max=2) as changes:
            for number in range(10):
                await changes.start(f"k{number}", partial(fail, number))

    with pytest.raises(Unavailable):
        asyncio.run(run())

    assert (started, call.statuses) == ([0, 1], None)
