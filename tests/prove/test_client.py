"""Tests that the client reads every valid HTTP/1.1 response and rejects anything else."""

import asyncio
from contextlib import suppress
from math import inf

import pytest

from sos.tools.checkers.prove.client import (
    Connection,
    ConnectionLost,
    Credentials,
    HttpResponse,
    InvalidResponse,
)

KEYS = Credentials(access_key="a", secret_key="b")


async def _ask(pieces: list[bytes], answer_bytes_max: float = inf) -> HttpResponse:
    """Return the response from a server that sends ``pieces`` in order and then closes."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        for piece in pieces:
            writer.write(piece)
            await writer.drain()
            await asyncio.sleep(0)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        connection = Connection("127.0.0.1", port, KEYS, answer_bytes_max=answer_bytes_max)
        try:
            return await connection.request("GET", "/b/k", timeout_s=10)
        finally:
            connection.close()


def _split(text: bytes) -> list[bytes]:
    return [text[at : at + 1] for at in range(len(text))]


@pytest.mark.parametrize(
    "answer",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello",
        b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
        b"2\r\nhe\r\n3;x=y\r\nllo\r\n0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\n\r\nhello",
    ],
    ids=["length", "after 100", "chunked", "until it closes"],
)
def test_every_body_framing_is_read(answer: bytes) -> None:
    """Each framing of RFC 9112, section 6.3, is read both in one piece and byte by byte."""
    for pieces in ([answer], _split(answer)):
        found = asyncio.run(_ask(pieces))

        assert (found.status, found.body) == (200, b"hello")


@pytest.mark.parametrize(
    "answer", [b"220 mail ESMTP\r\n\r\n", b"\x16\x03\x01\x00\x05hello", b"HTTP/1.1 abc\r\n\r\n"]
)
def test_non_http_response_is_invalid(answer: bytes) -> None:
    """The error differs from that of a lost connection."""
    with pytest.raises(InvalidResponse):
        asyncio.run(_ask([answer]))


def test_oversized_response_is_invalid() -> None:
    """The client stops reading at its size limit, before memory runs out."""
    with pytest.raises(InvalidResponse):
        asyncio.run(_ask([b"HTTP/1.1 200 OK\r\n\r\n", *[b"x" * 1000] * 20], 10_000))


def test_truncated_response_is_a_lost_connection() -> None:
    """The request was sent, so it may have taken effect."""
    with pytest.raises(ConnectionLost) as caught:
        asyncio.run(_ask([b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhe"]))

    assert caught.value.sent
    assert not isinstance(caught.value, InvalidResponse)


def test_http_1_0_connection_is_not_reused() -> None:
    """An HTTP/1.0 server closes shortly after each response (RFC 9112, section 9.3), so the next
    request must use a new connection.
    """

    ended = asyncio.Semaphore(0)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nhi")
        with suppress(OSError):
            await reader.read()
            writer.close()
            await writer.wait_closed()
        ended.release()

    async def ask_twice() -> list[bytes]:
        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            connection = Connection("127.0.0.1", server.sockets[0].getsockname()[1], KEYS)
            try:
                return [(await connection.request("GET", "/b", timeout_s=5)).body for _ in "12"]
            finally:
                connection.close()
                for _ in "12":
                    await ended.acquire()

    assert asyncio.run(ask_twice()) == [b"hi", b"hi"]
