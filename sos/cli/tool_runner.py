"""Runs the coroutine of a transfer command, such as `sos backup create` or `sos import`."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from sos.base import failpoints
from sos.cli.options import CommandFailed
from sos.host.allocator import reuse_large_buffers
from sos.host.process.signals import on_stop_signal

Result = TypeVar("Result")


def run_tool(
    work: Coroutine[Any, Any, Result],
    *,
    interrupted: str = "interrupted",
    loop_factory: Callable[[], asyncio.AbstractEventLoop] | None = None,
) -> Result:
    """Run ``work``. SIGINT and SIGTERM cancel it, so that it can clean up.

    The command then ends with the message ``interrupted``, and with 128 plus the signal's number. A
    second signal cancels the cleanup too.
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

    with contextlib.closing(work):
        is_test = os.environ.get("SOS_TEST_MODE") == "1"
        failpoints.arm(os.environ.get("SOS_FAILPOINTS"), test_mode=is_test)
        reuse_large_buffers()
        try:
            with asyncio.Runner(loop_factory=loop_factory) as runner:
                return runner.run(run())
        except asyncio.CancelledError:
            if not received:
                raise
            raise CommandFailed(interrupted, 128 + received[0]) from None
