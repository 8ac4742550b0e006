"""Starts `sos` by forking an interpreter that has already imported its modules.

This avoids the import time, which would be a sixth of the test suite's run time. The forked process
runs the real entry point with its own arguments, environment and output, and exits like any
interpreter.
"""

import ctypes
import errno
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
from itertools import count
from pathlib import Path
from typing import Final

from sos.cli.main import run_program
from sos.host.imports import preload
from sos.host.platform import can_supervise

_REPOSITORY: Final = Path(__file__).parents[3]
_NODE_MODULES: Final = (
    "sos.admin.client",
    "sos.admin.http_server",
    "sos.base.crypto.certificates",
    "sos.cli.commands",
    "sos.cli.serve",
    "sos.config.loader",
    "sos.node.supervisor",
    "sos.node.admin_main",
    "sos.node.core_main",
    "sos.node.gateway",
)
_COMMAND_MODULES: Final = (
    "sos.admin.client",
    "sos.cli.commands",
    "sos.cli.operations.status",
    "sos.cli.transfer.backup",
    "sos.cli.transfer.importer",
    "sos.cli.transfer.restore",
)
_MESSAGE_BYTES_MAX: Final = 1 << 18
_COMMAND_S_MAX: Final = 300.0
_LIBC: Final = ctypes.CDLL(None, use_errno=True) if can_supervise() else None
_SYS_PIDFD_OPEN: Final = 434  # Conda's Python lacks os.pidfd_open.


class ForkServer:
    """A preloaded interpreter. It is the parent of its forks, and exits with its own parent."""

    def __init__(self, modules: Sequence[str] = _NODE_MODULES) -> None:
        self._lock = threading.Lock()
        self._numbers = count()
        self._socket, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-m", __name__, ",".join(modules)],
                stdin=theirs.fileno(),
                cwd=_REPOSITORY,
            )

    def start(
        self, arguments: Sequence[str], variables: Mapping[str, str], log: Path
    ) -> ForkedProcess:
        """Start the equivalent of ``sos ARGUMENTS </dev/null >>LOG 2>&1``."""
        return ForkedProcess(self._request("start", arguments, variables, [str(log)] * 2), self)

    def run(
        self, *arguments: str, timeout_s: float, variables: Mapping[str, str] = os.environ
    ) -> subprocess.CompletedProcess[str]:
        """Run ``sos ARGUMENTS`` and capture its output. Raises TimeoutExpired."""
        with tempfile.NamedTemporaryFile("r") as out, tempfile.NamedTemporaryFile("r") as err:
            process = ForkedProcess(
                self._request("start", arguments, dict(variables), [out.name, err.name]), self
            )
            try:
                code = process.wait(timeout_s)
            finally:
                process.kill()
                process.wait()
            return subprocess.CompletedProcess(["sos", *arguments], code, out.read(), err.read())

    def reap(self, pid: int) -> int:
        """Reap an exited fork and return its exit code. Its pid cannot be reused before then."""
        return self._request("reap", pid)

    def close(self) -> None:
        self._socket.close()
        self._process.kill()
        self._process.wait()

    def _request(self, *fields: object) -> int:
        with self._lock:
            request_number = next(self._numbers)
            self._socket.send(json.dumps([request_number, *fields]).encode())
            # A timeout or Ctrl-C can leave a reply unread. Match replies by number, so that a stale
            # exit code is never mistaken for a pid to kill.
            while message := self._socket.recv(_MESSAGE_BYTES_MAX):
                number, reply = map(int, message.split())
                if number == request_number:
                    return reply
        raise ConnectionError("the fork server has exited")


class ForkedProcess:
    """A forked process, with the subset of the ``subprocess.Popen`` interface that tests use."""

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
        if number == errno.ESRCH:  # Another thread has reaped the process.
            return True
        raise OSError(number, os.strerror(number))
    try:
        poller = select.poll()
        poller.register(descriptor, select.POLLIN)
        return bool(poller.poll(None if seconds is None else seconds * 1000))
    finally:
        os.close(descriptor)


class ForkServers:
    """A fork server for commands, and two that the last character of a node's name selects.

    Forks of one server share the seed of ``hash``. If all members shared it, the tests would miss a
    catalog that depends on the iteration order of a set.
    """

    def __init__(self) -> None:
        self.are_used = False
        self._by_parity: dict[int, ForkServer] = {}
        self._for_commands: ForkServer | None = None
        self._commands_run: set[str] = set()
        self._lock = threading.Lock()

    def of(self, name: str) -> ForkServer:
        parity = ord(name[-1]) % 2
        if parity not in self._by_parity:
            self._by_parity[parity] = ForkServer()
        return self._by_parity[parity]

    def run(
        self, *words: object, variables: Mapping[str, str], prefix: Sequence[str] = ()
    ) -> subprocess.CompletedProcess[str]:
        """Run ``PREFIX sos WORDS``, in a fork if possible. Raises TimeoutExpired.

        The first use of each command is not forked, because that would hide a missing import.
        """
        arguments = [str(word) for word in words]
        is_first = arguments[0] not in self._commands_run
        self._commands_run.add(arguments[0])
        if is_first or prefix or not self.are_used:
            return subprocess.run(
                [*prefix, sys.executable, "-m", "sos", *arguments],
                cwd=_REPOSITORY,
                env=variables,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=_COMMAND_S_MAX,
            )
        with self._lock:
            self._for_commands = self._for_commands or ForkServer(_COMMAND_MODULES)
        return self._for_commands.run(*arguments, timeout_s=_COMMAND_S_MAX, variables=variables)

    @contextmanager
    def used(self) -> Iterator[None]:
        """Fork nodes inside this block. Benchmarks and chaos runs start new interpreters
        instead, and so do other systems than Linux.
        """
        were_used, self.are_used = self.are_used, can_supervise()
        try:
            yield
        finally:
            self.are_used = were_used

    def close(self) -> None:
        if self._for_commands is not None:
            self._for_commands.close()
            self._for_commands = None
        while self._by_parity:
            self._by_parity.popitem()[1].close()


FORK_SERVERS: Final = ForkServers()


def _serve() -> tuple[list[str], dict[str, str], list[str]]:
    """Serve requests. Returns only in a fork, with its arguments, environment and output paths."""
    # One argument, because ``TestNode.children`` recognizes a process by a module argument.
    preload(sys.argv[1].split(","))
    # After Ctrl-C, the tests still need the server to stop their nodes.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    while message := os.read(0, _MESSAGE_BYTES_MAX):
        number, *fields = json.loads(message)
        match fields:
            case "start", arguments, variables, outputs:
                if (reply := os.fork()) == 0:
                    return arguments, variables, outputs
            case "reap", pid:
                reply = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        os.write(0, b"%d %d" % (number, reply))
    raise SystemExit


def _set_up_fork(arguments: list[str], variables: dict[str, str], outputs: list[str]) -> None:
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for number, path in enumerate((os.devnull, *outputs)):
        with open(path, "ab" if number else "rb") as file:
            os.dup2(file.fileno(), number)
    os.environ.clear()
    os.environ.update(variables)
    sys.argv = ["sos", *arguments]


if __name__ == "__main__":
    _set_up_fork(*_serve())
    run_program()
