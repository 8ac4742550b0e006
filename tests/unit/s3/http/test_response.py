"""Streamed responses deliver every byte in order, with or without a share of the memory budget."""

import asyncio
from typing import cast

import pytest

from sos.base.limits import BLOCK_BYTES, KIB, MIB
from sos.s3.http.connection import Connection
from sos.s3.http.request_body import ClientGone
from sos.s3.http.response import ResponseSender


class Client:
    """A fake ``Connection`` that accepts ``takes_bytes``, and then blocks until it is drained."""

    def __init__(self, takes_bytes: int) -> None:
        self.received = bytearray()
        self.most_queued = 0
        self.is_gone = False
        self._takes_bytes = takes_bytes
        self._queued = 0
        self._limit = 2 * MIB

    def limit_queue(self, bytes_max: int) -> None:
        self._limit = bytes_max

    def limit_unsent(self, bytes_max: int) -> None:
        pass

    @property
    def is_writable(self) -> bool:
        return self._queued <= self._takes_bytes

    def write(self, data: bytes | memoryview) -> None:
        self.received += data
        self._queued += len(data)
        self.most_queued = max(self.most_queued, self._queued)

    async def drain(self) -> None:
        await asyncio.sleep(0)
        if self.is_gone:
            raise ClientGone
        if self._queued >= self._limit:
            self._queued = 0

    async def drain_within(self, seconds: float) -> bool:
        assert seconds > 0
        if self.is_gone:
            raise ClientGone
        return self._queued <= self._takes_bytes


class Stream:
    """A restartable stream of blocks with known content."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0
        self.restarts = 0

    def __aiter__(self) -> Stream:
        return self

    async def __anext__(self) -> memoryview:
        if self._position == len(self._data):
            raise StopAsyncIteration
        start = self._position
        self._position = min(len(self._data), (start // BLOCK_BYTES + 1) * BLOCK_BYTES)
        return memoryview(self._data)[start : self._position]

    async def restart(self, position: int) -> None:
        self._position = position
        self.restarts += 1

    async def aclose(self) -> None:
        pass


DATA = b"".join(number.to_bytes(4, "big") for number in range(3 * MIB // 4)) + b"end"


def send(sender: ResponseSender, *clients: Client) -> list[Stream]:
    streams = [Stream(DATA) for _ in clients]

    async def run() -> None:
        await asyncio.gather(
            *(
                sender.send(stream, len(DATA), cast(Connection, client))
                for stream, client in zip(streams, clients, strict=True)
            )
        )

    asyncio.run(run())
    return streams


def test_with_budget_blocks_go_out_whole() -> None:
    """P7: a client that keeps up needs no copying and no second read."""
    client = Client(takes_bytes=0)

    (stream,) = send(ResponseSender(), client)

    assert client.received == DATA
    assert stream.restarts == 0


@pytest.mark.parametrize("takes_bytes", [0, 64 * KIB, 300 * KIB, 100 * MIB])
def test_without_budget_every_byte_comes_once_and_in_order(takes_bytes: int) -> None:
    """P7, P18: sending resumes where the client stopped, and queues at most one extra piece."""
    client = Client(takes_bytes)

    (stream,) = send(ResponseSender(budget_bytes=0), client)

    assert client.received == DATA
    assert client.most_queued <= takes_bytes + 64 * KIB
    assert (stream.restarts == 0) == (takes_bytes == 100 * MIB)


def test_all_streams_finish_with_fewer_slots_than_streams() -> None:
    """P17: no stream waits forever behind a stream whose client does not read."""
    clients = [Client(takes_bytes=64 * KIB) for _ in range(50)]

    send(ResponseSender(budget_bytes=0), *clients)

    assert all(client.received == DATA for client in clients)


class Silent(Client):
    """A client that never reads."""

    async def drain(self) -> None:
        await asyncio.Event().wait()


def test_memory_of_many_stalled_clients_is_bounded() -> None:
    """P18: the unread bytes allowed per client shrink as the number of clients grows."""
    clients = [Silent(takes_bytes=0) for _ in range(2000)]

    async def run() -> None:
        sender = ResponseSender(budget_bytes=0)
        sending = [
            asyncio.create_task(sender.send(Stream(DATA), len(DATA), cast(Connection, client)))
            for client in clients
        ]
        for _ in range(10_000):
            await asyncio.sleep(0)
            if all(client.received for client in clients):
                break
        for task in sending:
            task.cancel()
        await asyncio.gather(*sending, return_exceptions=True)

    asyncio.run(run())
    assert all(client.received for client in clients)
    assert sum(client.most_queued for client in clients) < 64 * MIB


def test_memory_of_sequential_stalled_clients_is_bounded() -> None:
    """P18: the bound also holds if the clients arrive one after the other."""
    clients = [Silent(takes_bytes=0) for _ in range(2000)]

    async def run() -> None:
        sender = ResponseSender(budget_bytes=0)
        sending = []
        for client in clients:
            sending.append(
                asyncio.create_task(sender.send(Stream(DATA), len(DATA), cast(Connection, client)))
            )
            while not client.received:  # noqa: ASYNC110 - a fake has no events
                await asyncio.sleep(0)
        for task in sending:
            task.cancel()
        await asyncio.gather(*sending, return_exceptions=True)

    asyncio.run(run())
    assert sum(client.most_queued for client in clients) < 32 * MIB


def test_budget_is_released_when_a_client_disconnects() -> None:
    """P17, P18: lost clients leak no budget, so the next client runs at full speed."""
    sender = ResponseSender(budget_bytes=5 * MIB)
    gone = Client(takes_bytes=0)
    gone.is_gone = True
    for _ in range(10):
        with pytest.raises(ClientGone):
            send(sender, gone)

    (stream,) = send(sender, Client(takes_bytes=0))

    assert stream.restarts == 0
