"""The event loop of nodes and tools: uvloop, or the standard selector loop on Windows."""

import asyncio
import sys
from collections.abc import Coroutine
from typing import Any

if sys.platform == "win32":
    from sos.host.windows.windows_loop import WindowsLoop as _Loop
else:
    from uvloop import Loop as _Loop


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Create a loop. On Windows it cannot watch pipes or subprocesses."""
    return _Loop()


def run[T](main: Coroutine[Any, Any, T]) -> T:
    """Like ``asyncio.run``, on a loop from ``new_event_loop``."""
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        return runner.run(main)
