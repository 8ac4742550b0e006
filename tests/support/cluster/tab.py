"""Presses Tab, in a real interactive shell or as a completion script would."""

import os
import pty
import re
import select
import shlex
import shutil
import subprocess
import sys
from contextlib import contextmanager

import pytest

from sos.cli.usage import completion
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.objects import Unreached, until

SHELLS = ("bash", "zsh", "fish")
_SETUP = re.findall(r"For (\w+), add `(.+)` to ~/([\w./]*\w)", completion.help)
_PROMPTS = {
    "bash": "PS1=ready:",
    "zsh": "PS1=ready:; autoload compinit; compinit -u",
    "fish": "function fish_prompt; echo ready:; end",
}
# A busy machine must not decide a test, and no test may contact the default admin port.
# An empty TAB_S_MAX keeps the real time limit.
_PROGRAM = """
import os
from sos.cli.completion import request
from sos.cli.main import main
from sos.cli.target import resolver
from sos.net.address import Address
resolver.ADMIN_DEFAULT = Address(host="127.0.0.1", port=0)
request.NAMES_S_MAX = float(os.environ.get("TAB_S_MAX", 60) or request.NAMES_S_MAX)
main()
"""
_SOS = [sys.executable, "-c", _PROGRAM]
# After Enter, this `sos` only records its arguments.
_RECORDER = f"""#!/bin/sh
if [ -n "$_SOS_COMPLETE" ] || [ "$1" = completion ]; then exec {shlex.join(_SOS)} "$@"; fi
printf '%s\\0' "$@" > ~/entering && mv ~/entering ~/entered
"""


def _environment(home, variables):
    base = {"HOME": home, "PYTHONPATH": REPOSITORY, "LANG": "C.UTF-8", "TERM": "dumb"}
    path = f"{home}/bin{os.pathsep}{os.environ['PATH']}"
    return {name: str(value) for name, value in {**base, "PATH": path, **variables}.items()}


def start_request(line, home, **variables):
    """Start the request for ``line``, in which a tab marks the cursor."""
    before, after = line.split("\t")
    request = {"_SOS_COMPLETE": "zsh", "_SOS_BEFORE": f"sos {before}", "_SOS_AFTER": after}
    return subprocess.Popen(
        _SOS,
        env=_environment(home, request | variables),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def offered(line, home, **variables):
    """Return what Tab offers. The request must succeed, and print no message."""
    with start_request(line, home, **variables) as process:
        reply, errors = process.communicate(timeout=90)
    assert (process.returncode, errors) == (0, "")
    return [row.split("\t")[1] for row in reply.splitlines()]


class Terminal:
    def __init__(self, home, descriptor):
        self._entered = home / "entered"
        self._descriptor = descriptor
        self._screen = bytearray()

    def screen(self):
        while select.select([self._descriptor], [], [], 0)[0]:
            self._screen.extend(os.read(self._descriptor, 4096))
        return self._screen.decode(errors="replace")

    def enter(self, keys):
        """Type `sos`, the keys and Enter, and return the arguments that `sos` receives."""
        os.write(self._descriptor, f"sos {keys}\n".encode())
        try:
            text = until(lambda: self.screen() and self._entered.read_text(), repr(keys), 60)
        except Unreached:
            pytest.fail(f"{keys!r} ran no command:\n{self.screen()[-600:]}")
        self._entered.unlink()
        return text.split("\0")[:-1]


@contextmanager
def interactive(shell, home, setup=None, **variables):
    """Start a shell that is set up with ``setup``, or else as `sos completion --help` says."""
    if shutil.which(shell) is None:
        pytest.skip(f"{shell} is not installed")
    ((line, name),) = [(line, name) for each, line, name in _SETUP if each == shell]
    # Without this directory, fish starts to parse every manual page.
    (home / ".local/share/fish/generated_completions").mkdir(parents=True)
    (home / name).parent.mkdir(parents=True, exist_ok=True)
    (home / name).write_text(f"{_PROMPTS[shell]}\n{setup or line}\n")
    (home / "bin").mkdir()
    (home / "bin/sos").write_text(_RECORDER)
    (home / "bin/sos").chmod(0o755)
    descriptor, device = pty.openpty()
    process = subprocess.Popen(
        ["setsid", "--ctty", shell, "-i"],
        cwd=home,
        env=_environment(home, variables),
        stdin=device,
        stdout=device,
        stderr=device,
    )
    try:
        terminal = Terminal(home, descriptor)
        until(lambda: "ready:" in terminal.screen(), "the prompt appears", 50)
        yield terminal
    finally:
        process.kill()
        process.wait()
        os.close(descriptor)
        os.close(device)
