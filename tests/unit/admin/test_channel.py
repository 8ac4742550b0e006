"""The channel between the admin process and the core."""

import asyncio
import os
from contextlib import asynccontextmanager

import pytest
import uvloop

from sos.admin.channel import ChannelClient, ChannelServer
from sos.admin.messages import Request, Response
from sos.net.private_socket import descriptor_path, open_private_socket


@asynccontextmanager
async def _channel(directory, handler):
    """Yield a client of ``handler``. No error may reach the loop."""
    errors = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
    listener, address = open_private_socket(str(directory))
    server = ChannelServer(handler, listener=listener)
    server.start()
    try:
        async with asyncio.timeout(30):
            yield ChannelClient(descriptor_path(address))
    finally:
        await server.close()
        listener.close()
        os.close(address)
    assert errors == []


def _request(method):
    return Request(method=method, path="/keys", headers={"a": "b"}, body=b"\xff", client="::1")


def test_request_and_large_response_arrive_unchanged(tmp_path):
    response = Response(status=201, body=os.urandom(3_000_000), content_type="a/b")

    async def handler(request):
        assert request == _request("POST")
        return response

    async def scenario():
        async with _channel(tmp_path, handler) as client:
            assert await client.send(_request("POST")) == response

    uvloop.run(scenario())


def test_bug_in_a_write_leaves_its_outcome_unknown(tmp_path):
    async def handler(request):
        raise KeyError("a bug")

    async def scenario():
        async with _channel(tmp_path, handler) as client:
            with pytest.raises(ConnectionError):
                await client.send(_request("POST"))
            assert (await client.send(_request("GET"))).status == 500

    uvloop.run(scenario())


def test_disconnect_cancels_a_read_but_not_a_write(tmp_path):
    async def scenario():
        started, ended, release = asyncio.Queue(), asyncio.Queue(), asyncio.Event()

        async def handler(request):
            started.put_nowait(request)
            try:
                await release.wait()
                return Response(status=200, body=b"")
            finally:
                ended.put_nowait((request.method, release.is_set()))

        async with _channel(tmp_path, handler) as client:
            for method in ("POST", "GET"):
                sending = asyncio.create_task(client.send(_request(method)))
                await started.get()
                sending.cancel()
            assert await ended.get() == ("GET", False)
            release.set()
            assert await ended.get() == ("POST", True)

    uvloop.run(scenario())


def test_request_for_an_exited_core_is_refused(tmp_path):
    listener, address = open_private_socket(str(tmp_path))
    listener.close()
    response = uvloop.run(ChannelClient(descriptor_path(address)).send(_request("POST")))
    os.close(address)
    assert response.status == 503
