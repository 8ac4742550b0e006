"""Runs all checks of SOS: exactly what continuous integration runs.

    python3 scripts/check.py               everything
    python3 scripts/check.py unit sim      some parts
    python3 scripts/check.py --list        the parts, with what each is for

Needs nothing but Python 3.11+ and a package index: it makes its own environment from `requirements-dev.lock`.
Five commands run at a time; what one prints appears when it has ended. Tests that break networks, disks and system
calls need root and some tools (installed where this runs as root on Debian); elsewhere they are skipped by name.
The compat part also installs real clients below `.clients/` (with pip, npm and micromamba), nginx
and HAProxy. A test whose program cannot be installed is skipped by name.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import IO

from _environment import (
    PYTHON,
    ROOT,
    install_debian_libraries,
    install_debian_packages,
    is_root_on_debian,
    run_inside,
    say,
    unpack_debian_program,
)
from _host import StealTime
from clients import install_for_checks

# Two lanes prefer commands that compute, one for each of two cores; three those whose nodes mostly wait for a timeout.
LANES = 5
WAITING_LANES = (2, 3, 4)
# A lane's test nodes take their ports here, so that two lanes never meet.
LANE_PORTS = ("10000-14500", "14500-19000", "19000-23500", "23500-28000", "28000-32700")
LIFE_SIGN_S = 30.0
# Of a command; far above what a slow machine needs, for each test has its own time-out.
HUNG_AFTER_S = 900
# What tests break networks, disks and system calls with, and the Debian packages that have it.
TOOLS = {
    "ip": "iproute2",
    "iptables-legacy": "iptables",
    "mkfs.ext4": "e2fsprogs",
    "nft": "nftables",
    "strace": "strace",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """One part of the checks: commands that all must succeed.

    Leading ``NAME=value`` words of a command are its environment.
    """

    name: str
    purpose: str
    commands: tuple[tuple[str, ...], ...]
    mostly_waits: bool = False


def _pytest(*paths: str) -> tuple[str, ...]:
    return (str(PYTHON), "-m", "pytest", "-q", "-rs", "--durations=6", "--durations-min=8", *paths)


def _shares(folder: str, count: int = 2) -> tuple[tuple[str, ...], ...]:
    """Commands that share the test files of a folder, dealt to and fro by size, largest first."""
    files = list(ROOT.glob(f"tests/{folder}/**/test_*.py"))
    files.sort(key=lambda path: (-path.stat().st_size, path.name))
    shares: list[list[str]] = [[] for _ in range(count)]
    for at, path in enumerate(files):
        turn, place = divmod(at, count)
        shares[place if turn % 2 == 0 else count - 1 - place].append(str(path.relative_to(ROOT)))
    return tuple(_pytest(*share) for share in shares if share)


# In the order in which they begin: what fails soonest first, then the longest, so that all lanes end together.
PARTS = (
    Part(
        name="lint",
        purpose="format and lint",
        commands=(
            (str(PYTHON), "-m", "ruff", "format", "--check", "sos", "tests", "scripts"),
            (str(PYTHON), "-m", "ruff", "check", "sos", "tests", "scripts"),
            (str(PYTHON.with_name("lint-imports")), "--no-cache"),
        ),
    ),
    Part(
        name="type",
        purpose="mypy --strict on the source",
        commands=((str(PYTHON), "-m", "mypy", "--strict", "sos"),),
    ),
    Part(name="unit", purpose="pure modules by table", commands=_shares("unit")),
    Part(
        name="sim",
        purpose="real code on virtual time: scripted, then drawn seeds: 12 s of processor for whole nodes, 6 s for engines alone",
        commands=tuple(("SOS_SIM_SECONDS=6", *share) for share in _shares("sim")),
    ),
    Part(name="integration", purpose="three real nodes on loopback", commands=_shares("integration", 12), mostly_waits=True),
    Part(name="crash", purpose="every crash state of the durable paths", commands=_shares("crash")),
    Part(name="property", purpose="hypothesis", commands=_shares("property")),
    Part(name="chaos", purpose="faults under load, then the history is judged", commands=(_pytest("tests/chaos"),)),
    Part(name="prove", purpose="`sos prove` names five liars", commands=_shares("prove", 3)),
    Part(name="compat", purpose="S3 by independent clients", commands=_shares("compat", 3)),
    Part(name="hostile", purpose="raw sockets and strangers", commands=_shares("hostile")),
    Part(
        name="mutants",
        purpose="the deliberate bugs still fit the code; some of the day are reported by the unit tests",
        commands=(
            _pytest("tests/mutants"),
            (str(PYTHON), "scripts/mutants.py", "--layer", "unit", "--sample", "3"),
        ),
    ),
)  # fmt: skip


class Job:
    """One command of a part, running. Its output is kept until it has ended."""

    def __init__(self, part: Part, command: tuple[str, ...], lane: int) -> None:
        count = next(at for at, word in enumerate(command) if "=" not in word)
        settings = dict(word.split("=", 1) for word in command[:count])
        self.part = part
        self.lane = lane
        self.started = time.monotonic()
        self._output: IO[bytes] = tempfile.TemporaryFile()  # noqa: SIM115 - closed by show
        # Runs of pytest that share a directory remove each other's old ones, and fail when two do so at once.
        self._scratch = tempfile.mkdtemp(prefix="sos-")
        settings |= {"SOS_TEST_PORTS": LANE_PORTS[lane], "PYTEST_DEBUG_TEMPROOT": self._scratch}
        # a process group of its own, so that nothing it started outlives it
        self._process = subprocess.Popen(
            command[count:],
            cwd=ROOT,
            env={**os.environ, **settings},
            stdout=self._output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )

    @property
    def seconds(self) -> float:
        return time.monotonic() - self.started

    def passed(self) -> bool | None:
        """None while it runs; ends it when it is over its time."""
        code = self._process.poll()
        if code is None and self.seconds > HUNG_AFTER_S:
            self.end()
            say(f"error: {self.part.name} is not done after {HUNG_AFTER_S} s, ended")
            return False
        return None if code is None else code == 0

    def end(self) -> None:
        """Kill what is left of its process group."""
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()

    def show(self) -> None:
        """Print what it wrote."""
        self._output.seek(0)
        sys.stdout.flush()
        sys.stdout.buffer.write(self._output.read())
        sys.stdout.flush()
        self._output.close()

    def remove_files(self) -> None:
        """What its tests left. Not after a failure, whose report names them."""
        shutil.rmtree(self._scratch, ignore_errors=True)


def run(parts: list[Part]) -> dict[str, tuple[bool, float]]:
    """Whether each part passed, and the seconds its commands took together."""
    waiting = [(part, command) for part in parts for command in part.commands]
    results = {part.name: (True, 0.0) for part in parts}
    running: list[Job] = []
    told = time.monotonic()
    # On a disk that discards what is freed, the files of one command took two minutes to go: no lane waits for that.
    remover = ThreadPoolExecutor(LANES)
    try:
        while waiting or running:
            while waiting and len(running) < LANES:
                lane = ({*range(LANES)} - {job.lane for job in running}).pop()
                fitting = (one for one in waiting if one[0].mostly_waits == (lane in WAITING_LANES))
                chosen = next(fitting, waiting[0])
                waiting.remove(chosen)
                running.append(Job(*chosen, lane))
            for job in list(running):
                passed = job.passed()
                if passed is None:
                    continue
                running.remove(job)
                before, seconds = results[job.part.name]
                results[job.part.name] = (before and passed, seconds + job.seconds)
                say(f"--- {job.part.name}: {job.part.purpose} ({job.seconds:.0f} s)")
                job.show()
                if passed:
                    remover.submit(job.remove_files)
            if time.monotonic() - told > LIFE_SIGN_S:
                told = time.monotonic()
                names = ", ".join(f"{job.part.name} for {job.seconds:.0f} s" for job in running)
                say(f"    running: {names}; waiting: {len(waiting)} commands")
            time.sleep(0.1)
    finally:
        for job in running:
            job.end()
            remover.submit(job.remove_files)
        remover.shutdown(wait=False)  # the summary first; the interpreter waits for it at its end
    return results


def _bring_promtool() -> None:
    """It tests the alert rules and the dashboard's queries. Before Debian 13 it came with the server."""
    if shutil.which("promtool") or PYTHON.with_name("promtool").exists():
        return
    if is_root_on_debian():
        say("unpacking promtool into the environment")
        if any(
            unpack_debian_program("promtool", package=one) for one in ("prometheus", "promtool")
        ):
            return
    say("missing here: promtool; tests that need it will be skipped, by name")


def _bring_proxies() -> None:
    """The reverse proxy tests run nginx and HAProxy. Installing them would start their services."""
    for program in ("nginx", "haproxy"):
        if shutil.which(program) or PYTHON.with_name(program).exists():
            continue
        if is_root_on_debian():
            say(f"unpacking {program} into the environment")
            if unpack_debian_program(program, package=program):
                if install_debian_libraries(program):
                    continue
                PYTHON.with_name(program).unlink()
        say(f"missing here: {program}; tests that need it will be skipped, by name")


def _bring_tools() -> None:
    """The tests that break networks, disks and system calls are worth some packages; without them they are skipped."""
    lacking = {package for tool, package in TOOLS.items() if shutil.which(tool) is None}
    if not lacking:
        return
    names = ", ".join(sorted(lacking))
    if is_root_on_debian():
        say(f"installing what tests break things with: {names}")
        if install_debian_packages(sorted(lacking)):
            return
    say(f"missing here: {names}; tests that need them will be skipped, by name")


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "parts", nargs="*", metavar="PART", help="which parts to run (default: all)"
    )
    parser.add_argument("--list", action="store_true", help="show the parts and end")
    arguments = parser.parse_args()
    if arguments.list:
        for part in PARTS:
            say(f"{part.name:12} {part.purpose}")
        return 0
    known = {part.name for part in PARTS}
    unknown = [name for name in arguments.parts if name not in known]
    if unknown:
        parser.error(
            f"no such part: {', '.join(unknown)}; there are: {', '.join(part.name for part in PARTS)}"
        )
    run_inside("dev")
    _bring_tools()
    _bring_promtool()
    chosen = [part for part in PARTS if not arguments.parts or part.name in arguments.parts]
    if any(part.name == "compat" for part in chosen):
        _bring_proxies()
        install_for_checks()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # ends the commands first
    start, steal = time.monotonic(), StealTime()
    try:
        results = run(chosen)
    except KeyboardInterrupt:
        say("stopped")
        return 130
    say("--- summary")
    for name, (passed, seconds) in results.items():
        say(f"{'passed' if passed else 'FAILED'}  {name:12} {seconds:6.1f} s")
    say(f"        in all       {time.monotonic() - start:6.1f} s, {LANES} commands at a time")
    used = os.times()
    say(
        f"        processor    {used.children_user + used.children_system:6.1f} s; "
        f"the machine's host took {steal.share():.0%} of the time"
    )
    return 0 if all(passed for passed, _ in results.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
