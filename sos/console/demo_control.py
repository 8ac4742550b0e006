"""The private channel through which the console asks `sos demo` to kill or start a node.

The demo's supervisor listens on a Unix socket with mode 0600 in the demo's directory. A connection
carries one ``DemoRequest`` and one reply, each as a line. The reply is empty, or gives the reason
for a refusal. Only the nodes of a demo have a ``Config.demo_directory``.
"""

import asyncio
from contextlib import closing
from typing import Final, Literal

import msgspec

from sos.base.errors import Unavailable
from sos.config.model import Config
from sos.link.address import LinkAddress

REQUEST_BYTES_MAX: Final = 1024
_REPLY_S_MAX: Final = 15.0


class DemoRequest(msgspec.Struct, frozen=True, kw_only=True):
    """``node`` is the name of the target, and ``sender`` that of the node that asks."""

    action: Literal["kill", "start"]
    node: str
    sender: str


def is_demo(config: Config) -> bool:
    """Whether this node runs under `sos demo`."""
    return bool(config.demo_directory)


async def control_node(config: Config, action: str, node: str) -> None:
    """Kill or start the demo's node named ``node``. A node already in that state is left alone.

    If the target is this node, the demo replies first and kills it shortly afterwards, so that the
    caller can still answer its own client.

    Raises: ValueError for an unknown action or node, Unavailable if the demo does not answer.
    """
    assert is_demo(config)
    if action not in ("kill", "start"):
        raise ValueError("the action must be kill or start")
    request = msgspec.json.encode({"action": action, "node": node, "sender": config.node.name})
    if len(request) >= REQUEST_BYTES_MAX:
        raise ValueError("the demo has no node with this name")
    try:
        async with asyncio.timeout(_REPLY_S_MAX):
            reply = await _exchange(config.demo_directory, request + b"\n")
    except OSError as error:
        raise Unavailable("`sos demo` does not answer: look at its terminal") from error
    if not reply.endswith(b"\n"):
        raise Unavailable("`sos demo` is stopping")
    if refusal := reply.decode().strip():
        raise ValueError(refusal)


async def _exchange(directory: str, request: bytes) -> bytes:
    with closing(LinkAddress(directory)) as address:
        reader, writer = await asyncio.open_connection(sock=address.connect())
    with closing(writer):
        writer.write(request)
        return await reader.readline()
