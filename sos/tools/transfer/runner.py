"""Runs the coroutine of a tool until it ends or a signal stops it."""

import asyncio
import gc
import os
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from typing import Any, Final

from sos.base import failpoints
from sos.base.errors import StartRefused
from sos.base.limits import MIB
from sos.host.memory.allocator import reuse_large_buffers, use_one_arena
from sos.host.memory.memory_budget import spare_memory_bytes
from sos.host.process.signals import on_stop_signal

_ITEMS_PER_YIELD: Final = 100
# Hundreds of transfers are in progress. With the default, collections visit each several times.
_GC_THRESHOLD: Final = 20_000
_REUSE_SPARE_BYTES_MIN: Final = 256 * MIB  # The heap may keep this much when it reuses buffers.


class Interrupted(StartRefused):
    """A signal has stopped a tool. The exit code is 128 plus the signal's number."""


def arm_failpoints() -> None:
    is_test = os.environ.get("SOS_TEST_MODE") == "1"
    failpoints.arm(os.environ.get("SOS_FAILPOINTS"), test_mode=is_test)


def run_until_signal[Result](
    work: Coroutine[Any, Any, Result],
    interrupted: str = "interrupted",
    loop_factory: Callable[[], asyncio.AbstractEventLoop] | None = None,
) -> Result:
    """Run ``work``. SIGINT and SIGTERM cancel it, so that it can clean up.

    A second signal cancels the cleanup too. Raises: Interrupted, with the message ``interrupted``.
    """
    received: list[int] = []

    async def run() -> Result:
        task = asyncio.current_task()
        assert task is not None

        def cancel(number: int) -> None:
            received.append(number)
            task.cancel()

        on_stop_signal(cancel)
        return await work

    _tune_allocator()
    try:
        with asyncio.Runner(loop_factory=loop_factory) as runner:
            return runner.run(run())
    except asyncio.CancelledError:
        if not received:
            raise
        raise Interrupted(interrupted, exit_code=128 + received[0]) from None


def _tune_allocator() -> None:
    gc.set_threshold(_GC_THRESHOLD)
    use_one_arena()  # Otherwise each thread keeps the largest buffers that it has ever held.
    if spare_memory_bytes() >= _REUSE_SPARE_BYTES_MIN:
        reuse_large_buffers()
    else:
        # A small allocation can split the gap that a large buffer leaves in the heap, which then
        # grows for the next buffer. Mapping each large buffer is slower, but leaves no gaps.
        reuse_large_buffers(buffer_bytes_max=2 * MIB, kept_bytes=4 * MIB)


async def yield_to_signals[Result](items: Iterable[Result]) -> AsyncIterator[Result]:
    """Iterate on the event loop, and let a signal through now and then."""
    for count, item in enumerate(items):
        if count % _ITEMS_PER_YIELD == 0:
            await asyncio.sleep(0)
        yield item
    await asyncio.sleep(0)
