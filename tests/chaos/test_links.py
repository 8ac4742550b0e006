"""Contract tests for both chaos networks: what a fault affects, and that it can be removed."""

import asyncio
import socket
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest

from tests.support.cluster.nodes import free_ports
from tests.support.faults.capabilities import needs
from tests.support.faults.links import (
    Direction,
    Links,
    NetworkFault,
    UnsupportedFault,
    around,
    ring,
)
from tests.support.faults.proxy import Proxies
from tests.support.faults.wires import Wires

SILENT_S = 0.3
NAMES = ("one", "two")


@dataclass(kw_only=True)
class Pair:
    """A connection from node "one" to node "two"."""

    links: Links
    ends: dict[str, tuple[asyncio.StreamReader, asyncio.StreamWriter]]

    async def passes(
        self, source: str, target: str, *, size: int = 1, within_s: float = 10.0
    ) -> float:
        """Send bytes and return the seconds until they arrive. Raises: TimeoutError."""
        start = time.monotonic()
        self.ends[source][1].write(bytes(size))
        async with asyncio.timeout(within_s):
            await self.ends[target][0].readexactly(size)
        return time.monotonic() - start

    async def is_silent(self, source: str, target: str) -> bool:
        """Send a byte and return whether it fails to arrive. In that case it stays in flight."""
        try:
            await self.passes(source, target, within_s=SILENT_S)
        except TimeoutError:
            return True
        return False


@asynccontextmanager
async def _over_proxies() -> AsyncIterator[Pair]:
    links = Proxies()
    (port,) = free_ports(1)
    listener = socket.create_server(("127.0.0.1", port))
    try:
        await links.add("two", "one", "raft", port)  # the reverse direction, which is unused
        dialled = await links.add("one", "two", "raft", port)
        async with _connected(links, listener, socket.socket(), ("127.0.0.1", dialled)) as pair:
            yield pair
    finally:
        await links.close()


@asynccontextmanager
async def _over_wires() -> AsyncIterator[Pair]:
    links = Wires(NAMES)
    try:
        address = (links.place("two").host, 10_000)
        with links.namespace("two").entered():
            listener = socket.create_server(address)
        with links.namespace("one").entered():
            dialler = socket.socket()
        async with _connected(links, listener, dialler, address) as pair:
            yield pair
    finally:
        links.close()


@asynccontextmanager
async def _connected(
    links: Links, listener: socket.socket, dialler: socket.socket, address: tuple[str, int]
) -> AsyncIterator[Pair]:
    loop = asyncio.get_running_loop()
    listener.setblocking(False)
    dialler.setblocking(False)
    accepted, _ = await asyncio.gather(
        loop.sock_accept(listener), loop.sock_connect(dialler, address)
    )
    ends = {
        "one": await asyncio.open_connection(sock=dialler),
        "two": await asyncio.open_connection(sock=accepted[0]),
    }
    try:
        yield Pair(links=links, ends=ends)
    finally:
        for _, writer in ends.values():
            writer.transport.abort()
        await asyncio.sleep(0)
        listener.close()


NETWORKS = [
    pytest.param(_over_proxies, id="proxies"),
    pytest.param(_over_wires, id="wires", marks=needs("wires")),
]
each_network = pytest.mark.parametrize("network", NETWORKS)
Network = Callable[[], "AsyncIterator[Pair]"]


def _remove_fault(fault: NetworkFault) -> None:
    """Remove the fault twice, which must be harmless, and assert that it had an effect."""
    fault.heal()
    fault.heal()
    assert fault.hits() > 0


@each_network
def test_partition_blocks_one_direction_until_removed(network: Network) -> None:
    """The other direction keeps working, the connection stays open, and held bytes arrive later."""

    async def scenario() -> None:
        async with network() as pair:  # type: ignore[attr-defined]
            await pair.passes("one", "two")
            for source, target in (("one", "two"), ("two", "one")):
                fault = pair.links.cut([(source, target)])
                assert await pair.is_silent(source, target)
                await pair.passes(target, source, within_s=2.0)
                _remove_fault(fault)
                async with asyncio.timeout(10):
                    await pair.ends[target][0].readexactly(1)
                await pair.passes(source, target)

    asyncio.run(scenario())


@each_network
def test_overlapping_partitions_last_until_both_are_removed(network: Network) -> None:
    """Faults overlap in pairs, so removing one must leave the other active."""

    async def scenario() -> None:
        async with network() as pair:  # type: ignore[attr-defined]
            first = pair.links.cut(around("one", NAMES))
            assert await pair.is_silent("one", "two")
            second = pair.links.cut([("one", "two")])
            assert await pair.is_silent("one", "two")
            _remove_fault(first)
            assert await pair.is_silent("one", "two")
            second.heal()
            async with asyncio.timeout(10):
                await pair.ends["two"][0].readexactly(3)

    asyncio.run(scenario())


@each_network
def test_delay_and_bandwidth_limit_slow_traffic(network: Network) -> None:
    """All bytes arrive, after the configured delay or at the configured rate."""

    async def scenario() -> None:
        async with network() as pair:  # type: ignore[attr-defined]
            fault = pair.links.delay([("one", "two")], delay_s=0.1, jitter_s=0.0)
            assert await pair.passes("one", "two") >= 0.1
            _remove_fault(fault)
            fault = pair.links.narrow("one", bytes_s=500_000)
            assert await pair.passes("one", "two", size=250_000) >= 0.3
            _remove_fault(fault)
            assert await pair.passes("one", "two", size=250_000) < 0.3

    asyncio.run(scenario())


@each_network
def test_reset_closes_both_ends(network: Network) -> None:
    """Unlike a partition, a reset is visible to both ends immediately."""

    async def scenario() -> None:
        async with network() as pair:  # type: ignore[attr-defined]
            await pair.passes("one", "two")
            assert pair.links.reset("one", "two") > 0
            for reader, _ in pair.ends.values():
                async with asyncio.timeout(5):
                    try:
                        assert await reader.read(1) == b""
                    except ConnectionError:
                        continue

    asyncio.run(scenario())


@each_network
def test_packet_loss_is_retransmitted_or_unsupported(network: Network) -> None:
    """TCP retransmits lost packets. The proxy network has no packets and rejects the fault."""

    async def scenario() -> None:
        async with network() as pair:  # type: ignore[attr-defined]
            try:
                fault = pair.links.lose([("one", "two")], percent=10)
            except UnsupportedFault:
                assert isinstance(pair.links, Proxies)
                return
            for _ in range(500):  # each round sends only a few packets
                await pair.passes("one", "two", size=20_000)
                if fault.hits():
                    break
            _remove_fault(fault)

    asyncio.run(scenario())


def test_each_node_of_a_ring_sees_a_different_majority() -> None:
    """Each of five nodes reaches two neighbours, and no two nodes reach the same set."""
    names = ["a", "b", "c", "d", "e"]
    cut: set[Direction] = set(ring(names))
    views = {frozenset(n for n in names if (name, n) not in cut) for name in names}
    assert {len(view) for view in views} == {3}
    assert len(views) == 5
