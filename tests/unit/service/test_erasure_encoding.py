"""The encoder's blocks, and the marks that tell a blob's age."""

import asyncio
import random

import pytest

from sos.base.limits import BLOCK_BYTES
from sos.blob.erasure.codec import Coder
from sos.blob.store.format import piece_stop
from sos.catalog.schema.replicas.erasure import AgeMark
from sos.service.erasure.encoding import encode
from sos.shared.redundancy import Scheme
from sos.workers.repair.blob_ages import next_marks


@pytest.mark.parametrize("scheme", [Scheme(2, 1), Scheme(2, 3), Scheme(4, 2)], ids=str)
@pytest.mark.parametrize("size_bytes", [1, BLOCK_BYTES, 4 * BLOCK_BYTES + 1, 5_000_003])
def test_fragments_are_slices_and_parity_whatever_the_alignment(scheme, size_bytes):
    body = memoryview(random.Random(1).randbytes(size_bytes))

    async def read(start, stop):
        while start < stop:
            yield body[start : (start := piece_stop(start, stop))]

    async def collect():
        return [row async for row in encode(read, size_bytes, scheme)]

    rows = asyncio.run(collect())

    assert max(len(block) for row in rows for block in row) <= BLOCK_BYTES
    fragments = [b"".join(blocks) for blocks in zip(*rows, strict=True)]
    assert b"".join(fragments[: scheme.data]) == bytes(body)
    coder = Coder(range(scheme.parity, scheme.total), range(scheme.data))
    decoded = coder.compute(fragments[scheme.parity :], len(fragments[0]))
    assert b"".join(decoded)[:size_bytes] == bytes(body)


def test_marks_stay_few_and_keep_the_newest_one_that_is_old_enough():
    marks = ()
    for time_ms in range(1000):
        marks = next_marks(marks, AgeMark(time_ms=time_ms, index=time_ms), 160, has_unmarked=True)
    assert [one.time_ms for one in marks] == list(range(830, 1000, 10))
    assert next_marks(marks, AgeMark(time_ms=9000, index=9000), 160, has_unmarked=False) == marks


def test_mark_from_a_clock_that_was_ahead_is_replaced():
    now = AgeMark(time_ms=5, index=9)
    assert next_marks([AgeMark(time_ms=10**12, index=7)], now, 160, has_unmarked=False) == (now,)
