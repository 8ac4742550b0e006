"""The proxies between the nodes of `sos prove --local`."""

import asyncio
from contextlib import closing

import pytest

from sos.tools.checkers.prove.links import LinkProxy


@pytest.mark.timeout(20)
@pytest.mark.parametrize("iterations", range(10))
def test_proxy_closes_just_after_a_connection_has_ended(iterations):
    """The nodes stop before their proxies, so the close can come at any step of a disconnection."""

    async def echo(reader, writer):
        with closing(writer):
            writer.write(await reader.read(1))
            await reader.read()

    async def connect_and_close():
        async with await asyncio.start_server(echo, "127.0.0.1", 0) as server:
            proxy = LinkProxy(target_port=server.sockets[0].getsockname()[1])
            await proxy.start()
            reader, writer = await asyncio.open_connection("127.0.0.1", proxy.port)
            with closing(writer):
                writer.write(b"x")
                assert await reader.read(1) == b"x"
            for _ in range(iterations):
                await asyncio.sleep(0)

            await proxy.close()

            with pytest.raises(ConnectionRefusedError):
                await asyncio.open_connection("127.0.0.1", proxy.port)

    asyncio.run(connect_and_close())
