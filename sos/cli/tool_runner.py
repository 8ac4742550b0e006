"""Runs the coroutine of a transfer command, such as `sos backup create` or `sos import`."""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from typing import Any

from sos.cli.options import CommandFailed
from sos.tools.transfer.runner import Interrupted, arm_failpoints, run_until_signal


def run_tool[Result](
    work: Coroutine[Any, Any, Result],
    *,
    interrupted: str = "interrupted",
    loop_factory: Callable[[], asyncio.AbstractEventLoop] | None = None,
) -> Result:
    """Run ``work``. After a signal, the command ends with the message ``interrupted``."""
    with contextlib.closing(work):
        arm_failpoints()
        try:
            return run_until_signal(work, interrupted, loop_factory)
        except Interrupted as error:
            raise CommandFailed(interrupted, error.exit_code) from None
