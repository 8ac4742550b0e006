"""What this machine lets a test break, found out by doing and undoing it: a program that is there proves nothing.

``needs("wires")`` skips a test with the probe's own words. ``SOS_FAULTS_REQUIRE=all``, or a list of names, makes a
missing ability an error instead: for machines that are meant to have it. ``SOS_FAULTS_WITHOUT=wires,power`` does as if these
were missing: shows the fallbacks. ``python -m tests.support.faults.capabilities`` prints the table; a test run prints it at its
end for what it asked.
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final

import pytest

from tests.support.faults.links import between
from tests.support.faults.tmpfs import small_disk
from tests.support.faults.volumes import Volume
from tests.support.faults.wires import Wires

_MIB: Final = 1 << 20
_PORT: Final = 10_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Ability:
    """``probe`` raises with the reason if it does not work here. ``fallback``: what weaker thing takes its place."""

    what: str
    probe: Callable[[], None]
    fallback: str = ""


def _try_jail() -> None:
    _succeeds(*JAIL, "true")


def _try_wires() -> None:
    """A datagram arrives, is dropped one way while the other way works, and arrives again."""
    with ExitStack() as stack:
        wires = Wires(["one", "two"])
        stack.callback(wires.close)
        ends = []
        for name in ("one", "two"):
            with wires.room(name).entered():
                end = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
                end.bind((wires.place(name).host, _PORT))
                end.settimeout(2.0)
                ends.append(end)
        one, two = ends
        _passes(one, two)
        fault = wires.cut([("one", "two")])
        one.sendto(b"lost", two.getsockname())
        _passes(two, one)
        give_up_s = time.monotonic() + 2.0
        while fault.hits() != 1:  # on its way, if the machine is busy
            if time.monotonic() > give_up_s:
                raise OSError(f"of one dropped packet {fault.hits()} were counted")
        fault.heal()
        _passes(one, two)


def _passes(source: socket.socket, target: socket.socket) -> None:
    source.sendto(b"here", target.getsockname())
    if target.recv(16) != b"here":
        raise OSError("a packet that was dropped arrived")


def _try_late_packets() -> None:
    wires = Wires(["one", "two"])
    try:
        wires.delay(between("one", "two"), delay_s=0.01, jitter_s=0.0).heal()
    finally:
        wires.close()


def _try_tmpfs() -> None:
    with tempfile.TemporaryDirectory() as directory, small_disk(Path(directory), _MIB):
        pass


def _try_power_cut() -> None:
    """What was synced is there afterwards, what was not is gone."""
    with tempfile.TemporaryDirectory() as directory:
        volume = Volume(
            image=Path(directory, "image"), target=Path(directory, "disk"), size_bytes=16 * _MIB
        )
        try:
            volume.make()
            for name in ("synced", "unsynced"):
                with (volume.target / name).open("wb", buffering=0) as file:
                    file.write(b"content")
                    if name == "synced":
                        os.fsync(file.fileno())
            volume.cut_power()
            volume.restore()
            if os.listdir(volume.target) != ["synced"]:
                raise OSError(f"after a power cut there is {os.listdir(volume.target)}")
        finally:
            volume.unmount()


def _try_strace() -> None:
    """One sync fails, and only under it."""
    program = "import os; os.fsync(os.open('.', os.O_RDONLY))"
    inject = ("strace", "-f", "-qq", "-o", os.devnull, "-e", "inject=fsync:error=EIO")
    done = subprocess.run([*inject, sys.executable, "-c", program], capture_output=True, text=True)
    if "Input/output error" not in done.stderr:
        raise OSError(f"strace made no sync fail: {done.stderr.strip()[-200:]}")


def _try_clock() -> None:
    _succeeds("unshare", "--time", "--monotonic", "1000", "true")


def _succeeds(*command: str) -> None:
    """Raises: OSError."""
    if shutil.which(command[0]) is None:
        raise OSError(f"{command[0]} is not installed")
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        raise OSError(done.stderr.strip() or f"{command[0]} ended with {done.returncode}")


# A run in here leaves nothing behind, however it ends: the kernel ends its processes, mounts and networks with it.
# The shell in between is the first process of its world and buries what others leave.
JAIL: Final = (
    *("unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"),
    *("sh", "-c", 'ip link set lo up; "$@"; exit $?', "sh"),
)
ABILITIES: Final = {
    "jail": Ability(
        what="processes, mounts and networks of its own", probe=_try_jail,
        fallback="the run tidies up itself, unless it is killed",
    ),
    "wires": Ability(
        what="network namespaces, packets dropped one way", probe=_try_wires,
        fallback="TCP proxies: silence, delay and resets, but no lost packets",
    ),
    "late-packets": Ability(
        what="packets held back and reordered", probe=_try_late_packets,
        fallback="TCP proxies delay whole streams",
    ),
    "tmpfs": Ability(what="a small disk that runs full", probe=_try_tmpfs),
    "power": Ability(what="ext4 that loses power", probe=_try_power_cut),
    "strace": Ability(what="system calls that fail or take long", probe=_try_strace),
    "clock": Ability(what="another monotonic clock", probe=_try_clock),
}  # fmt: skip
_asked: dict[str, str | None] = {}


@cache
def missing(name: str) -> str | None:
    """Why ``name`` does not work here, in the words of what failed; None if it does."""
    try:
        if name in os.environ.get("SOS_FAULTS_WITHOUT", "").split(","):
            raise OSError("SOS_FAULTS_WITHOUT names it")
        ABILITIES[name].probe()
    except (OSError, subprocess.SubprocessError) as error:
        why = str(error) or repr(error)
        _asked[name] = why
        return why
    _asked[name] = None
    return None


def needs(*names: str) -> pytest.MarkDecorator:
    """Skip a test where one of ``names`` is missing. Raises: RuntimeError where that is required."""
    required = os.environ.get("SOS_FAULTS_REQUIRE", "").split(",")
    for name in names:
        why = missing(name)
        if why is not None:
            if "all" in required or name in required:
                raise RuntimeError(f"SOS_FAULTS_REQUIRE asks for {name}, which fails here: {why}")
            return pytest.mark.skip(reason=f"needs {name} ({ABILITIES[name].what}): {why}")
    return pytest.mark.skipif(False, reason="")


def table(names: list[str] | None = None) -> list[str]:
    """One line for each ability; ``names``: default those that were asked for."""
    lines = []
    for name in _asked if names is None else names:
        ability, why = ABILITIES[name], missing(name)
        state = "works" if why is None else f"missing: {why}"
        instead = "" if why is None else f"; instead: {ability.fallback or 'skipped'}"
        lines.append(f"{name:13} {ability.what}: {state}{instead}")
    return lines


if __name__ == "__main__":
    sys.stdout.write("\n".join(table(list(ABILITIES))) + "\n")
