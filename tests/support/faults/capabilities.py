"""Detects which faults this machine can inject, by injecting and undoing each one.

An installed tool does not prove that the fault works. ``needs("wires")`` skips a test with the
probe's error message. Two variables change this:

- ``SOS_FAULTS_REQUIRE`` (``all`` or a list of names) makes a missing capability an error.
- ``SOS_FAULTS_WITHOUT=wires,power`` treats those as missing, which exercises the fallbacks.

``python -m tests.support.faults.capabilities`` prints the full table. A test run ends by printing
the rows that it used.
"""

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
from functools import cache, partial
from pathlib import Path
from typing import Final

import pytest

from tests.support.faults.control_groups import memory_limit
from tests.support.faults.cpu_quota import cpu_quota
from tests.support.faults.drives import FILE_SYSTEMS
from tests.support.faults.links import between
from tests.support.faults.tmpfs import small_disk
from tests.support.faults.volumes import Volume
from tests.support.faults.wires import Wires

_MIB: Final = 1 << 20
_PORT: Final = 10_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Capability:
    """A fault injection capability.

    ``probe`` raises an error with the reason if the capability is missing. ``fallback`` describes
    the weaker substitute.
    """

    what: str
    probe: Callable[[], None]
    fallback: str = ""


def _try_jail() -> None:
    _succeeds(*JAIL, "true")


def _try_wires() -> None:
    """Check that a one-way partition drops a datagram in that direction only, until healed."""
    with ExitStack() as stack:
        wires = Wires(["one", "two"])
        stack.callback(wires.close)
        ends = []
        for name in ("one", "two"):
            with wires.namespace(name).entered():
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
        while fault.hits() != 1:  # On a busy machine the packet may still be in transit.
            if time.monotonic() > give_up_s:
                raise OSError(f"expected 1 dropped packet, counted {fault.hits()}")
        fault.heal()
        _passes(one, two)


def _passes(source: socket.socket, target: socket.socket) -> None:
    source.sendto(b"here", target.getsockname())
    if target.recv(16) != b"here":
        raise OSError("a packet arrived that should have been dropped")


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
    """Check that a power loss keeps a synced file and loses an unsynced one."""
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
                raise OSError(f"unexpected files after a power loss: {os.listdir(volume.target)}")
        finally:
            volume.unmount()


def _try_drive(kind: str) -> None:
    _succeeds(*CHILD_JAIL, sys.executable, "-m", "tests.support.faults.drives", kind)


def _try_slow_disks() -> None:
    _succeeds(*CHILD_JAIL, sys.executable, "-m", "tests.support.faults.slow_disks")


def _try_strace() -> None:
    """Check that strace can make ``fsync`` fail in a traced process."""
    program = "import os; os.fsync(os.open('.', os.O_RDONLY))"
    inject = ("strace", "-f", "-qq", "-o", os.devnull, "-e", "inject=fsync:error=EIO")
    done = subprocess.run([*inject, sys.executable, "-c", program], capture_output=True, text=True)
    if "Input/output error" not in done.stderr:
        raise OSError(f"strace did not make fsync fail: {done.stderr.strip()[-200:]}")


def _try_clock() -> None:
    _succeeds("unshare", "--time", "--monotonic", "1000", "true")


def _try_faketime() -> None:
    _succeeds("faketime", "-m", "-f", "+1y", "true")


def _try_memory() -> None:
    with memory_limit(64 * _MIB) as prefix:
        _succeeds(*prefix, "true")


def _try_cpu() -> None:
    """Check that a quota throttles a process that computes for several times as long."""
    program = "import time\nwhile time.process_time() < 0.05: pass"
    with cpu_quota(0.05) as quota:
        _succeeds(*quota.prefix, sys.executable, "-S", "-c", program)
        if not quota.throttled_share():
            raise OSError("the quota did not throttle a busy process")


def _succeeds(*command: str) -> None:
    """Run ``command`` and raise OSError if it is missing or fails."""
    if shutil.which(command[0]) is None:
        raise OSError(f"{command[0]} is not installed")
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        raise OSError(done.stderr.strip() or f"{command[0]} exited with {done.returncode}")


# A command prefix that leaves nothing behind however the run ends, because the kernel removes its
# processes, mounts and networks. The shell is PID 1 of the namespace and reaps orphans.
JAIL: Final = (
    *("unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"),
    *("sh", "-c", 'ip link set lo up; "$@"; exit $?', "sh"),
)
# This one also ends when its parent is killed, and runs in the repository.
CHILD_JAIL: Final = (
    *("setpriv", "--pdeathsig", "KILL", "env", f"--chdir={Path(__file__).parents[3]}"),
    *JAIL,
)
CAPABILITIES: Final = {
    "jail": Capability(
        what="private PID, mount and network namespaces", probe=_try_jail,
        fallback="the run cleans up after itself unless it is killed",
    ),
    "wires": Capability(
        what="network namespaces, packets dropped one way", probe=_try_wires,
        fallback="TCP proxies: stalls, delays and resets, but no packet loss",
    ),
    "late-packets": Capability(
        what="delayed and reordered packets", probe=_try_late_packets,
        fallback="TCP proxies delay whole streams",
    ),
    "tmpfs": Capability(what="a small disk that can be filled", probe=_try_tmpfs),
    "power": Capability(what="ext4 that loses power", probe=_try_power_cut),
    **{
        kind: Capability(what="a drive that fails or hangs", probe=partial(_try_drive, kind))
        for kind in FILE_SYSTEMS
    },
    "slow-disks": Capability(what="ext4 on a modelled hard disk", probe=_try_slow_disks),
    "strace": Capability(what="system calls that fail or stall", probe=_try_strace),
    "clock": Capability(what="a shifted monotonic clock", probe=_try_clock),
    "faketime": Capability(what="a wall clock that is wrong for one node", probe=_try_faketime),
    "cpu": Capability(what="a control group with a CPU quota", probe=_try_cpu),
    "memory": Capability(what="a control group with a memory limit", probe=_try_memory),
}  # fmt: skip
_probed: dict[str, str | None] = {}


@cache
def missing(name: str) -> str | None:
    """Return the probe's error message if ``name`` is missing, or None if it works."""
    try:
        if name in os.environ.get("SOS_FAULTS_WITHOUT", "").split(","):
            raise OSError("disabled by SOS_FAULTS_WITHOUT")
        CAPABILITIES[name].probe()
    except (OSError, subprocess.SubprocessError) as error:
        why = str(error) or repr(error)
        _probed[name] = why
        return why
    _probed[name] = None
    return None


def needs(*names: str) -> pytest.MarkDecorator:
    """Return a mark that skips a test if any capability in ``names`` is missing.

    Raises RuntimeError if ``SOS_FAULTS_REQUIRE`` requires the missing capability.
    """
    required = os.environ.get("SOS_FAULTS_REQUIRE", "").split(",")
    for name in names:
        why = missing(name)
        if why is not None:
            if "all" in required or name in required:
                raise RuntimeError(f"SOS_FAULTS_REQUIRE requires {name}, which is missing: {why}")
            return pytest.mark.skip(reason=f"needs {name} ({CAPABILITIES[name].what}): {why}")
    return pytest.mark.skipif(False, reason="")


def table(names: list[str] | None = None) -> list[str]:
    """Return one line per capability in ``names``, by default those probed so far."""
    lines = []
    for name in _probed if names is None else names:
        ability, why = CAPABILITIES[name], missing(name)
        state = "works" if why is None else f"missing: {why}"
        instead = "" if why is None else f"; instead: {ability.fallback or 'skipped'}"
        lines.append(f"{name:13} {ability.what}: {state}{instead}")
    return lines


if __name__ == "__main__":
    sys.stdout.write("\n".join(table(list(CAPABILITIES))) + "\n")


def run_in_jail(story, *arguments):
    """Call a test module's function in a child with its own network and mounts."""
    script = f"import sys, {story.__module__} as tests; tests.{story.__name__}(*sys.argv[1:])"
    subprocess.run([*CHILD_JAIL, sys.executable, "-c", script, *arguments], check=True)
