"""Two gateways of one node share a directory, and their locks keep them from racing."""

import asyncio
import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from sos.host.gateway_locks import GatewayLocks
from sos.host.memory.memory_file import new_memory_file
from tests.support.blob_directory import Bed, blob
from tests.support.fakes.snapshot_server import COPY, N2, FakeExchange, Served

Pair = tuple[GatewayLocks, GatewayLocks]


@pytest.fixture
def pair() -> Iterator[Pair]:
    memory = new_memory_file("locks")
    with closing(GatewayLocks(memory)) as one, closing(GatewayLocks(memory)) as two:
        os.close(memory)
        yield one, two


def test_one_gateway_at_a_time_pulls_a_blob(tmp_path: Path, pair: Pair) -> None:
    """A new leader's request reaches the other gateway. A waiter holds no lock; exit releases
    it.
    """
    one, two = (Bed(tmp_path, siblings=siblings).files for siblings in pair)

    async def copy(*numbers: int) -> None:
        async with two.lock_blobs([blob(number) for number in numbers]):
            return

    async def scenario() -> None:
        async with asyncio.timeout(5), one.lock_blobs([blob(2)]):
            waiting = asyncio.create_task(copy(1, 2))
            await asyncio.create_task(copy(3))
            async with one.lock_blobs([blob(1)]):
                assert not waiting.done()
            pair[0].close()
            await waiting

    asyncio.run(scenario())
    one.close()
    two.close()


def test_one_gateway_at_a_time_writes_a_snapshot(tmp_path: Path, pair: Pair) -> None:
    """Otherwise both would rely on the same free space, and rename each other's partial file."""
    gateways = [Served(tmp_path, siblings) for siblings in pair]

    async def scenario() -> list[FakeExchange]:
        asked = [FakeExchange(N2, "0" * 32, cut_after=0) for _ in gateways]
        await asyncio.gather(*map(Served.ask, gateways, asked, strict=True), return_exceptions=True)
        return asked

    assert [one.size_bytes for one in asyncio.run(scenario())] == [len(COPY)] * 2
    assert [one.reader.refreshed for one in gateways] == [1, 0]


def test_replica_is_not_quarantined_while_it_is_pulled(tmp_path: Path, pair: Pair) -> None:
    """Otherwise a slow check could quarantine the valid replica that arrived meanwhile."""
    beds = [Bed(tmp_path, siblings=siblings) for siblings in pair]
    beds[0].file(blob(1)).write_bytes(b"rot" * 99)

    async def scenario() -> bool:
        async with beds[1].files.lock_blobs([blob(1)]):
            late = asyncio.create_task(beds[0].files.quarantine(blob(1)))
            # This runs in the same thread, after the quarantine job.
            await asyncio.create_task(beds[0].files.quarantined())
            assert beds[0].file(blob(1)).exists()
            await beds[1].put(blob(1), b"sound")
        return await late

    assert not asyncio.run(scenario())
    for bed in beds:
        bed.files.close()


def test_one_gateway_at_a_time_quarantines_a_replica(tmp_path: Path, pair: Pair) -> None:
    """When both find the replica corrupt, only one moves the file."""
    beds = [Bed(tmp_path, siblings=siblings) for siblings in pair]
    beds[0].file(blob(1)).write_bytes(b"rot" * 99)

    async def scenario() -> list[bool]:
        verdicts = [bed.files.quarantine(blob(1)) for bed in beds]
        return sorted(await asyncio.gather(*verdicts), reverse=True)

    assert asyncio.run(scenario()) == [True, False]
    for bed in beds:
        bed.files.close()
