"""Starts keeper processes, reuses them and sends requests. ``_keeper_main`` is the other end."""

import atexit
import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from typing import Any, Final

from sos.host.filesystem.files import pread
from sos.host.process.running import own_context
from sos.testing._node import ClusterError

MESSAGE_BYTES_MAX: Final = 1 << 17
_REPLY_S: Final = 120.0
# The nodes inherit only what the interpreter needs: no SOS_*, AWS_*, proxy or coverage variable.
_INHERITED: Final = (
    "APPDATA",
    "DYLD_LIBRARY_PATH",
    "HOME",
    "LANG",
    "LC_ALL",
    "LD_LIBRARY_PATH",
    "PATH",
    "PYTHONDONTWRITEBYTECODE",
    "PYTHONHOME",
    "PYTHONNOUSERSITE",
    "PYTHONPATH",
    "PYTHONPYCACHEPREFIX",
    "PYTHONUSERBASE",
    "SYSTEMROOT",
    "TEMP",
    "USERPROFILE",
)
_spare: Final[dict[int, Keeper]] = {}  # By process id, so that a fork never takes its parent's.


@contextmanager
def borrow_keeper() -> Iterator[Keeper]:
    """Yield a keeper for one cluster. Afterwards its nodes are dead and their files removed.

    One keeper is saved for the next cluster, because importing the server dominates a start.
    """
    owner = os.getpid()
    keeper = _take_spare() or Keeper()
    try:
        yield keeper
    finally:
        if os.getpid() == owner:
            _end_cluster_and_save(keeper)


def _take_spare() -> Keeper | None:
    keeper = _spare.pop(os.getpid(), None)
    if keeper is None or keeper.is_reusable():
        return keeper
    keeper.close()
    return None


def _end_cluster_and_save(keeper: Keeper) -> None:
    """End the keeper's cluster, and save the keeper as the spare.

    The keeper is closed instead if the request fails, or if there is a spare already.
    """
    with ExitStack() as unless_saved, suppress(ClusterError):
        unless_saved.callback(keeper.close)
        keeper.request("end_cluster")
        if _spare.setdefault(os.getpid(), keeper) is keeper:
            unless_saved.pop_all()


@atexit.register
def _close_spare() -> None:
    if keeper := _spare.pop(os.getpid(), None):
        keeper.close()


def inherited_variables() -> dict[str, str]:
    """Return the few environment variables that keepers and nodes inherit from the tests."""
    return {name: os.environ[name] for name in _INHERITED if name in os.environ}


def _inheritance() -> object:
    """Return the state that a new keeper would inherit, and pass on to its nodes."""
    return inherited_variables(), own_context()


class Keeper:
    """A keeper process. Any thread may send it requests."""

    def __init__(self) -> None:
        self._inherited = _inheritance()
        self._lock = threading.Lock()
        self._numbers = count()
        self._output = tempfile.TemporaryFile()  # noqa: SIM115 - closed by ``close``
        self._socket, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._socket.settimeout(_REPLY_S)
        with theirs:
            # -P keeps the user's working directory from shadowing a module.
            self._process = subprocess.Popen(  # noqa: S603 - our own interpreter and module
                [sys.executable, "-P", "-m", "sos.testing._keeper_main", str(os.getpid())],
                stdin=theirs.fileno(),
                stdout=self._output,
                stderr=self._output,
                env=inherited_variables(),
                start_new_session=True,  # It must survive a signal to the tests' process group.
            )

    def is_reusable(self) -> bool:
        """Return whether the keeper runs, and would start nodes as a new one would."""
        return self._process.poll() is None and self._inherited == _inheritance()

    def request(self, operation: str, *arguments: object) -> Any:  # noqa: ANN401 - JSON
        """Call a method of the keeper's ``Operations``. Raises: ClusterError."""
        with self._lock, suppress(OSError):
            number = next(self._numbers)
            self._socket.send(json.dumps([number, operation, arguments]).encode())
            while message := self._socket.recv(MESSAGE_BYTES_MAX):
                reply_number, result, error = json.loads(message)
                if reply_number != number:  # Ctrl-C or a test's timeout left this reply unread.
                    continue
                if error:
                    raise ClusterError(f"cannot {operation.replace('_', ' ')}: {error}")
                return result
        output = pread(self._output.fileno(), MESSAGE_BYTES_MAX, 0).decode(errors="replace")
        raise ClusterError(f"the process that runs the cluster does not respond\n{output}".strip())

    def close(self) -> None:
        """Wait until the keeper has killed the nodes and removed their files."""
        with self._socket, self._output:
            # Unlike ``close``, this also works while a fork of this process holds the socket.
            self._socket.shutdown(socket.SHUT_RDWR)
            self._process.wait()


class KeptProcess:
    """A node's first process, which is a child of the keeper."""

    def __init__(self, request: Callable[[str, int], Any], pid: int) -> None:
        self.pid = pid
        self._request = request

    def poll(self) -> int | None:
        code: int | None = self._request("poll_node", self.pid)
        return code

    def wait(self) -> int:
        while (code := self.poll()) is None:
            time.sleep(0.002)
        return code

    def kill(self) -> None:
        self._request("kill_node", self.pid)
