"""Real cores, driven through gateway links: quorum loss, pauses, forwarding and leader crashes."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from sos.base.errors import OutcomeUnknown, Unavailable
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.commands import CreateBucket
from sos.catalog.schema.model import Stored, WriteCondition
from sos.catalog.schema.results import Done, Rejection
from sos.link import CoreLink
from sos.link.address import LinkAddress
from tests.support.cluster.cores import ROOT, CoreNode, Cores, put_command

Test = Callable[[Cores, list[CoreLink]], Awaitable[None]]


def _run(directory: Path, test: Test) -> None:
    async def body() -> None:
        with Cores(directory) as cores:
            links = [node.link() for node in cores.nodes]
            try:
                async with asyncio.timeout(100):
                    for link in links:
                        await link.wait_formed()
                    await _wait_for_barrier(links[0])
                    await links[0].propose(
                        CreateBucket(access_key=ROOT, bucket="bucket", created_ms=1)
                    )
                    await test(cores, links)
                    cores.assert_alive()
            finally:
                for link in links:
                    await link.close()

    asyncio.run(body())


async def _wait_for_barrier(link: CoreLink) -> None:
    while True:
        try:
            await link.barrier()
            return
        except Unavailable:
            continue


def _put(link: CoreLink, key: str, condition: WriteCondition | None = None) -> Awaitable[object]:
    command = put_command("bucket", key, b"data", index=link.applied_index)
    if condition is not None:
        command = put_command("bucket", key, b"data", index=link.applied_index, condition=condition)
    return link.propose(command)


def _split(cores: Cores, links: list[CoreLink]) -> tuple[int, list[int]]:
    leader = next(i for i, link in enumerate(links) if link.state.is_leader)
    return leader, [i for i in range(len(links)) if i != leader]


def _pair(cores: Cores, links: list[CoreLink], number: int) -> tuple[CoreNode, CoreLink]:
    return cores.nodes[number], links[number]


def test_every_node_takes_writes_and_conditions_hold(tmp_path: Path) -> None:
    """P2: exactly one of several concurrent conditional writes through different nodes succeeds."""

    async def test(cores: Cores, links: list[CoreLink]) -> None:
        for number in range(10):
            absent = WriteCondition(if_none_match_any=True)
            results = await asyncio.gather(
                *(_put(link, f"cas-{number}", absent) for link in links for _ in range(3))
            )
            assert sum(isinstance(result, Stored) for result in results) == 1
            assert (
                sum(result is Rejection.PRECONDITION_FAILED_IF_NONE_MATCH for result in results)
                == len(results) - 1
            )

    _run(tmp_path, test)


def test_requests_fail_within_their_deadline_without_a_quorum(tmp_path: Path) -> None:
    """Without a quorum, requests fail within their deadlines. They succeed once it is restored."""

    async def test(cores: Cores, links: list[CoreLink]) -> None:
        leader, others = _split(cores, links)
        for number in others:
            cores.nodes[number].kill()
        started = time.monotonic()
        # Start the write first, so that its deadline and the barrier's run concurrently.
        write = asyncio.ensure_future(_put(links[leader], "minority"))
        with pytest.raises(Unavailable):
            await links[leader].barrier()
        assert time.monotonic() - started < 5
        with pytest.raises((Unavailable, OutcomeUnknown)):
            await write
        assert time.monotonic() - started < 13
        for number in others:
            cores.nodes[number].start()
        await _wait_for_barrier(links[leader])
        assert isinstance(await _put(links[leader], "majority"), Stored)

    _run(tmp_path, test)


def test_paused_leader_passes_no_stale_barrier(tmp_path: Path) -> None:
    """P8: a paused core passes no read barrier.

    After it resumes, the former leader passes a barrier only once it has the writes that it missed.
    """

    async def test(cores: Cores, links: list[CoreLink]) -> None:
        leader, others = _split(cores, links)
        node, link = _pair(cores, links, leader)
        with node.paused():
            with pytest.raises(Unavailable):
                await link.barrier()
            result = await _put_with_retries(links[others[0]], "while-paused")
            index = (await links[others[0]].barrier()).index
            waiting = asyncio.create_task(link.barrier())
            await asyncio.sleep(0)
        try:
            assert (await waiting).index >= index, "the barrier returned a stale index"
        except Unavailable:
            await _wait_for_barrier(link)
        assert (await link.barrier()).index >= index
        assert isinstance(result, Stored)

    _run(tmp_path, test)


async def _put_with_retries(link: CoreLink, key: str) -> object:
    while True:
        try:
            return await _put(link, key)
        except Unavailable, OutcomeUnknown:
            continue


def test_requests_apply_once_across_a_leader_crash(tmp_path: Path) -> None:
    """P4: requests in flight when the leader dies are resent with the same id and applied once."""

    async def test(cores: Cores, links: list[CoreLink]) -> None:
        leader, others = _split(cores, links)
        absent = WriteCondition(if_none_match_any=True)
        through = links[others[0]]
        await _put(through, "before")
        results: list[object] = []
        some = asyncio.Event()

        async def write(worker: int) -> None:
            for number in range(10):
                results.append(await _caught(_put(through, f"k{worker}-{number}", absent)))
                if len(results) >= 100:
                    some.set()

        writers = [asyncio.create_task(write(worker)) for worker in range(50)]
        # Each writer now has a request in flight, at some stage between the link and the log.
        await some.wait()
        cores.nodes[leader].kill()
        killed = time.monotonic()
        await asyncio.gather(*writers)
        # Only one request writes each key, so a request that was applied twice would get 412.
        assert all(isinstance(result, Stored | OutcomeUnknown) for result in results), results
        assert sum(isinstance(result, Stored) for result in results) > 0
        assert isinstance(await _put_with_retries(through, "after"), Stored)
        assert time.monotonic() - killed < 15
        cores.nodes[leader].start()
        await _wait_for_barrier(links[leader])

    _run(tmp_path, test)


async def _caught(call: Awaitable[object]) -> object:
    try:
        return await call
    except (Unavailable, OutcomeUnknown) as error:
        return error


def test_a_gateway_of_another_supervisor_is_not_served(tmp_path: Path) -> None:
    """If two supervisors use one directory, the core rejects the second supervisor's gateways."""

    async def test(cores: Cores, links: list[CoreLink]) -> None:
        from sos.base.timing.clock import SystemClock, SystemIds

        foreign_link = CoreLink(
            address=LinkAddress(str(cores.nodes[0].data)),
            gateway=0,
            token="other",
            clock=SystemClock(),
            slowdown=Slowdown(),
            ids=SystemIds(),
        )
        foreign_link.start()
        with pytest.raises(Unavailable):
            await foreign_link.barrier()
        assert not foreign_link.state.is_formed
        await foreign_link.close()
        again = await links[0].propose(CreateBucket(access_key=ROOT, bucket="bucket", created_ms=2))
        assert again is Rejection.BUCKET_ALREADY_OWNED_BY_YOU
        created = await links[1].propose(
            CreateBucket(access_key=ROOT, bucket="bucket2", created_ms=2)
        )
        assert isinstance(created, Done)

    _run(tmp_path, test)
