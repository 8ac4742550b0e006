"""Ends a core whose data directory has become another one, as when its disk is mounted after the start.

Open files stay in the first directory while every path leads into the second: the node would sweep the blobs of
that one, and overwrite its identity and its vote.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from sos.base.errors import EXIT_DISK, FatalStop
from sos.host.disk import DirectoryMark

_LOOK_S: Final = 0.25


def watch_directory(path: str, stop: Callable[[FatalStop], None]) -> None:
    """For as long as the running loop lives."""
    loop = asyncio.get_running_loop()
    directory = DirectoryMark(path)

    def look() -> None:
        loop.call_later(_LOOK_S, look)
        if directory.is_replaced():
            why = (
                f"{path} is another directory than at the start, as after a mount or an unmount: see that the "
                "right disk is there, and start the node again; what it wrote until now is in the other one"
            )
            stop(FatalStop(why, exit_code=EXIT_DISK))

    look()
