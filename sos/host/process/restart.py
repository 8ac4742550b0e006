"""Replaces this process with a new interpreter, which keeps its id and its standard streams."""

import os
import signal
import sys
from contextlib import suppress

from sos.host.process.child import successor_command
from sos.host.process.signals import STOP_SIGNALS


class Restart:
    """Holds ``state`` in a pipe, so that a restart needs neither a descriptor nor disk space."""

    def __init__(self, module: str, state: bytes) -> None:
        self._module = module
        self._pipe: tuple[int, int] | None = None
        if sys.platform != "win32":  # There, exec starts another process that nobody waits for.
            reading, writing = os.pipe()
            os.set_blocking(reading, False)  # A fork may keep the other end open.
            os.set_blocking(writing, False)
            if os.write(writing, state) == len(state):
                self._pipe = reading, writing

    def attempt(self, argument: str, later_state: memoryview) -> None:
        """Run the module, which must call ``resume``. Returns only if that is impossible.

        ``later_state`` is appended to the state, as far as the pipe takes it.
        """
        if sys.platform != "win32" and self._pipe is not None:
            signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
            reading, writing = self._pipe
            with suppress(OSError):
                os.write(writing, later_state)
            os.set_inheritable(reading, True)
            command = successor_command(self._module, str(reading), argument)
            with suppress(OSError):
                os.execv(command[0], command)  # noqa: S606 - our own interpreter


def resume() -> tuple[bytes, str]:
    """Return the state and the argument, and deliver the stop signals that have arrived since."""
    _, descriptor, argument = sys.argv
    with open(int(descriptor), "rb") as pipe:
        state = pipe.read()
    if sys.platform != "win32":
        for inherited in map(int, os.listdir("/dev/fd")):  # LMDB leaves its file open across exec.
            with suppress(OSError):
                if inherited > 2 and os.get_inheritable(inherited):
                    os.close(inherited)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
    return state, argument
