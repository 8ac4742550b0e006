"""Four drives with 1 GiB share the memory in which bodies are encoded."""

import asyncio
import os
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from sos.base.limits import MIB
from sos.blob.upload_memory import UploadMemory
from sos.host.memory.memory_budget import sizes_for
from sos.host.memory.memory_file import new_memory_file
from sos.host.memory.shared_usage import SharedUsage

PART = 21 * MIB  # A part of 8 MiB, with its parity and buffers.
HOLDER = """
import sys
from sos.host.memory.shared_usage import SharedUsage
SharedUsage(int(sys.argv[1]), 4).publish(48 << 20)
print(flush=True)
input()
"""


@pytest.fixture
def file():
    descriptor = new_memory_file("usage")
    yield descriptor
    os.close(descriptor)


@pytest.fixture
def gateways(file):
    with ExitStack() as stack:
        entries = [stack.enter_context(closing(SharedUsage(file, 4))) for _ in range(4)]
        yield [UploadMemory(sizes_for(256 * MIB, 1).uploads, entry) for entry in entries]


def queue(gateway, size_bytes):
    return asyncio.create_task(gateway.wait_to_retain(lambda: gateway.retain(size_bytes)))


def test_bodies_wait_in_order_for_the_memory_of_other_drives(gateways):
    async def test():
        assert [gateway.retain(PART) for gateway in gateways] == [True, True, True, False]
        waiting = [queue(gateways[3], PART), queue(gateways[3], 1)]
        await asyncio.sleep(0)
        assert not any(task.done() for task in waiting)

        gateways[1].release(PART)
        assert await asyncio.gather(*waiting) == [True, True]

    asyncio.run(test())


def test_hung_gateway_delays_one_upload_and_a_killed_one_leaks_nothing(file, gateways, monkeypatch):
    monkeypatch.setattr("sos.blob.upload_memory._QUEUED_S_MAX", 0.05)

    async def test(holder):
        assert not await queue(gateways[0], PART)
        await asyncio.sleep(0.05)
        second = queue(gateways[0], PART)
        await asyncio.sleep(0)
        assert second.result() is False

        holder.kill()
        holder.wait()
        assert await queue(gateways[0], PART)

    command = [sys.executable, "-c", HOLDER, str(file)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, pass_fds=[file], stdin=pipe, stdout=pipe) as holder:
        assert holder.stdout.readline()
        asyncio.run(test(holder))
