"""`sos` as a copy of an interpreter that has loaded its modules: loading was a sixth of all checks (decision 100).

The copy runs the real entry with its own arguments, variables and output, and ends as any interpreter does.
"""

from __future__ import annotations

import ctypes
import errno
import gc
import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from importlib import import_module
from itertools import count
from pathlib import Path
from typing import Final

from sos.cli.main import main

_LOADED: Final = (
    "sos.admin.http_client",
    "sos.admin.http_server",
    "sos.cli.commands",
    "sos.node.supervisor",
    "sos.node.core_main",
    "sos.node.gateway",
)
_MESSAGE_BYTES_MAX: Final = 1 << 18
_LIBC: Final = ctypes.CDLL(None, use_errno=True)
_SYS_PIDFD_OPEN: Final = 434  # the `os` of conda's Python lacks that call


class ForkServer:
    """One such interpreter; it is the parent of its copies, and ends with the process that made it."""

    def __init__(self) -> None:
        self._turn = threading.Lock()
        self._numbers = count()
        self._line, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-m", __name__],
                stdin=theirs.fileno(),
                cwd=Path(__file__).parents[3],
            )

    def start(self, arguments: Sequence[str], variables: Mapping[str, str], log: Path) -> Copy:
        """As ``sos ARGUMENTS </dev/null >>LOG 2>&1``."""
        return Copy(self._ask("start", arguments, variables, [str(log)] * 2), self)

    def run(
        self, *arguments: str, timeout_s: float, variables: Mapping[str, str] = os.environ
    ) -> subprocess.CompletedProcess[str]:
        """As ``subprocess.run`` of ``sos ARGUMENTS``, with its output captured. Raises: TimeoutExpired."""
        with tempfile.NamedTemporaryFile("r") as out, tempfile.NamedTemporaryFile("r") as err:
            copy = Copy(self._ask("start", arguments, dict(variables), [out.name, err.name]), self)
            try:
                code = copy.wait(timeout_s)
            finally:
                copy.kill()
                copy.wait()
            return subprocess.CompletedProcess(["sos", *arguments], code, out.read(), err.read())

    def reap(self, pid: int) -> int:
        """The exit code of a copy that has ended. Until then nobody else gets its id."""
        return self._ask("reap", pid)

    def close(self) -> None:
        self._line.close()
        self._process.kill()
        self._process.wait()

    def _ask(self, *words: object) -> int:
        with self._turn:
            asked = next(self._numbers)
            self._line.send(json.dumps([asked, *words]).encode())
            # A time-out or Ctrl-C leaves an answer unread: an exit code must never pass for an id to kill.
            while message := self._line.recv(_MESSAGE_BYTES_MAX):
                number, answer = map(int, message.split())
                if number == asked:
                    return answer
        raise ConnectionError("the fork server has ended")


class Copy:
    """What tests use of ``subprocess.Popen``."""

    def __init__(self, pid: int, server: ForkServer) -> None:
        self.pid = pid
        self.returncode: int | None = None
        self._server = server
        self._reaping = threading.Lock()

    def poll(self) -> int | None:
        with self._reaping:
            if self.returncode is None and _ends_within(self.pid, 0):
                self.returncode = self._server.reap(self.pid)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            _ends_within(self.pid, timeout)
        if (code := self.poll()) is None:
            raise subprocess.TimeoutExpired("sos", timeout or 0)
        return code

    def send_signal(self, number: int) -> None:
        with self._reaping:
            if self.returncode is None:
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _ends_within(pid: int, seconds: float | None) -> bool:
    descriptor = _LIBC.syscall(_SYS_PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        number = ctypes.get_errno()
        if number == errno.ESRCH:  # another thread has reaped it
            return True
        raise OSError(number, os.strerror(number))
    try:
        poller = select.poll()
        poller.register(descriptor, select.POLLIN)
        return bool(poller.poll(None if seconds is None else seconds * 1000))
    finally:
        os.close(descriptor)


class ForkServers:
    """Two, for names that end odd and even. Copies share the seed of ``hash``, and not all members may: it would hide a
    catalog that depends on the order of a set."""

    def __init__(self) -> None:
        self.are_used = False
        self._by_parity: dict[int, ForkServer] = {}

    def of(self, name: str) -> ForkServer:
        parity = ord(name[-1]) % 2
        if parity not in self._by_parity:
            self._by_parity[parity] = ForkServer()
        return self._by_parity[parity]

    @contextmanager
    def used(self) -> Iterator[None]:
        """Else each node is a new interpreter, as in benchmarks and chaos."""
        self.are_used = True
        try:
            yield
        finally:
            self.are_used = False

    def close(self) -> None:
        while self._by_parity:
            self._by_parity.popitem()[1].close()


FORK_SERVERS: Final = ForkServers()


def _serve() -> tuple[list[str], dict[str, str], list[str]]:
    """Returns in each copy, with what was asked for."""
    for module in _LOADED:
        import_module(module)
    gc.collect()
    gc.freeze()
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # after Ctrl-C the tests still end their nodes
    while message := os.read(0, _MESSAGE_BYTES_MAX):
        number, *words = json.loads(message)
        match words:
            case "start", arguments, variables, outputs:
                if (answer := os.fork()) == 0:
                    return arguments, variables, outputs
            case "reap", pid:
                answer = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        os.write(0, b"%d %d" % (number, answer))
    raise SystemExit


def _become(arguments: list[str], variables: dict[str, str], outputs: list[str]) -> None:
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for number, path in enumerate((os.devnull, *outputs)):
        with open(path, "ab" if number else "rb") as file:
            os.dup2(file.fileno(), number)
    os.environ.clear()
    os.environ.update(variables)
    sys.argv = ["sos", *arguments]


if __name__ == "__main__":
    _become(*_serve())
    main()
