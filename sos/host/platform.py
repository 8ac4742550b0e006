"""What this operating system can run. Other systems than Linux run one node in one process."""

import sys
import time

from sos.base.errors import StartRefused


def can_supervise() -> bool:
    """Whether the supervisor can run. Clusters, drives and fault injection depend on it."""
    return sys.platform == "linux"


def needs_linux(what: str) -> str:
    """The sentence that refuses ``what``, a singular subject such as "a cluster"."""
    return f"{what} needs Linux: run it in a container or a virtual machine"


def needs_supervisor(what: str) -> str:
    """The sentence with which a node in one process refuses ``what``."""
    if not can_supervise():
        return needs_linux(what)
    return f"{what} needs the normal mode: start without --single-process and SOS_SINGLE_PROCESS"


def require_linux(what: str) -> None:
    """Raise StartRefused where the supervisor cannot run."""
    if not can_supervise():
        raise StartRefused(needs_linux(what))


def kill_leaks_semaphores() -> bool:
    """Whether LMDB locks with named semaphores, which outlive a killed process."""
    return sys.platform == "darwin"


def reload_time_zone() -> None:
    """Apply a changed ``TZ`` to this process. Windows reads the variable only at the start."""
    if sys.platform != "win32":
        time.tzset()
