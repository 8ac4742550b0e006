"""Counts the blocks that a thread has read from a device, as opposed to a cache."""

import sys
from typing import Final

HAS_READ_COUNTER: Final = sys.platform == "linux"

if sys.platform == "linux":
    import resource

    def blocks_read() -> int:
        """Return the count of the calling thread."""
        return resource.getrusage(resource.RUSAGE_THREAD).ru_inblock

else:

    def blocks_read() -> int:
        return 0
