"""Stops the core if its data directory is replaced, for example by a late mount.

Open files would stay in the old directory while every path leads to the new one. The node would
then garbage-collect the new directory's blobs, and overwrite its identity and its vote.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from sos.base.errors import EXIT_DISK, FatalStop
from sos.host.disk import DirectoryMark

_CHECK_PERIOD_S: Final = 0.25


def watch_directory(path: str, stop: Callable[[FatalStop], None]) -> None:
    """Check ``path`` periodically for as long as the running event loop exists."""
    loop = asyncio.get_running_loop()
    directory = DirectoryMark(path)

    def check() -> None:
        loop.call_later(_CHECK_PERIOD_S, check)
        if directory.is_replaced():
            why = (
                f"{path} is another directory than at the start, as after a mount or an unmount: "
                "mount the right disk and start the node again; the data that it has written so "
                "far is in the previous directory"
            )
            stop(FatalStop(why, exit_code=EXIT_DISK))

    check()
