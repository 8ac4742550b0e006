"""A ``sitecustomize`` module that logs each sync on an event loop to the file ``syncs`` beside it.

Each line is one call stack. LMDB's own syncs are not seen.
"""

import asyncio
import os
import traceback
from pathlib import Path


def _logged(sync):
    def call(descriptor):
        if asyncio._get_running_loop() is not None:
            frames = traceback.extract_stack()
            stack = " ".join(f"{Path(frame.filename).stem}.{frame.name}" for frame in frames)
            with Path(__file__).with_name("syncs").open("a") as log:
                log.write(f"{stack}\n")
        sync(descriptor)

    return call


if __name__ == "sitecustomize":
    os.fsync = _logged(os.fsync)
    os.fdatasync = _logged(os.fdatasync)
