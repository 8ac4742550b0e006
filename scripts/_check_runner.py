"""Runs the commands of `check.py`, up to five at a time, and prints each output when it ends."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

from _check_parts import Command, Load, Part
from _environment import ROOT, say

# Each lane has its own ports, so that the test nodes of two lanes never collide.
LANE_PORTS = ("10000-14500", "14500-19000", "19000-23500", "23500-28000", "28000-32700")
# These lanes prefer commands that mostly wait. The other two keep two cores busy.
WAITING_LANES = (2, 3, 4)
PROGRESS_INTERVAL_S = 30.0
# Far above what a slow machine needs for one command; each test also has its own timeout.
COMMAND_TIMEOUT_S = 1800


@dataclass(slots=True)
class Outcome:
    """Whether all commands of a part passed, and the seconds that they took together."""

    passed: bool = True
    seconds: float = 0.0
    failures: list[str] = field(default_factory=list)  # one line for each failed test


def _reaped_cpu_seconds() -> float:
    used = os.times()
    return used.children_user + used.children_system


def _idle_seconds() -> float:
    """Return how long the average core has been idle since boot."""
    try:
        return float(Path("/proc/uptime").read_text().split()[1]) / (os.cpu_count() or 1)
    except OSError:
        return 0.0


class Job:
    """One running command."""

    def __init__(self, part: Part, command: Command, lane: int) -> None:
        count = next(at for at, word in enumerate(command) if "=" not in word)
        settings = dict(word.split("=", 1) for word in command[:count])
        self.part = part
        self.lane = lane
        self.started = time.monotonic()
        self.cpu_seconds = 0.0  # excludes orphans, such as the children of a killed node
        self._output: IO[bytes] = tempfile.TemporaryFile()  # noqa: SIM115 - closed by show
        # Runs of pytest that share a temporary directory race to remove each other's old files.
        self._scratch = tempfile.mkdtemp(prefix="sos-")
        settings |= {"SOS_TEST_PORTS": LANE_PORTS[lane], "PYTEST_DEBUG_TEMPROOT": self._scratch}
        self._process = subprocess.Popen(
            command[count:],
            cwd=ROOT,
            env={**os.environ, **settings},
            stdout=self._output,
            stderr=subprocess.STDOUT,
            start_new_session=True,  # so that ``kill`` reaches everything that the command started
        )

    @property
    def seconds(self) -> float:
        return time.monotonic() - self.started

    def passed(self) -> bool | None:
        """Return None while the command runs. Kill it once it exceeds the timeout."""
        before = _reaped_cpu_seconds()
        code = self._process.poll()
        self.cpu_seconds += _reaped_cpu_seconds() - before
        if code is None and self.seconds > COMMAND_TIMEOUT_S:
            self.kill()
            say(f"error: {self.part.name} was killed after {COMMAND_TIMEOUT_S} s")
            return False
        return None if code is None else code == 0

    def kill(self) -> None:
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()

    def show(self) -> list[str]:
        """Print the command's output, and return its lines that name a failed test."""
        times = f"{self.seconds:.0f} s, CPU {self.cpu_seconds:.0f} s"
        say(f"--- {self.part.name}: {self.part.purpose} ({times})")
        self._output.seek(0)
        output = self._output.read()
        sys.stdout.buffer.write(output)
        sys.stdout.flush()
        self._output.close()
        lines = output.decode(errors="replace").splitlines()
        return [line for line in lines if line.startswith(("FAILED tests/", "ERROR tests/"))]

    def remove_files(self) -> None:
        shutil.rmtree(self._scratch, ignore_errors=True)


def _next_command(
    waiting: list[tuple[Part, Command]], running: list[Job], lane: int
) -> tuple[Part, Command] | None:
    """Choose the command for a free lane, or None to leave it free.

    Real-time commands run first and one at a time, beside a single command that computes.
    """
    first = {command[0].load: command for command in reversed(waiting)}
    if any(job.part.load is Load.REAL_TIME for job in running):
        return first.get(Load.COMPUTES) if len(running) == 1 else None
    preferred = Load.WAITS if lane in WAITING_LANES else Load.COMPUTES
    return first.get(Load.REAL_TIME) or first.get(preferred, waiting[0])


def run(commands: list[tuple[Part, Command]]) -> dict[str, Outcome]:
    """Run the commands, roughly in order, and return the outcome of each part by name."""
    waiting = list(commands)
    outcomes = {part.name: Outcome() for part, _ in commands}
    running: list[Job] = []
    reported, idle_s = time.monotonic(), _idle_seconds()
    # Removing one command's files can take minutes on a disk that discards freed blocks.
    remover = ThreadPoolExecutor(len(LANE_PORTS))
    try:
        while waiting or running:
            while waiting and len(running) < len(LANE_PORTS):
                lane = min({*range(len(LANE_PORTS))} - {job.lane for job in running})
                chosen = _next_command(waiting, running, lane)
                if chosen is None:
                    break
                waiting.remove(chosen)
                running.append(Job(*chosen, lane))
            for job in list(running):
                passed = job.passed()
                if passed is None:
                    continue
                running.remove(job)
                outcome = outcomes[job.part.name]
                outcome.passed &= passed
                outcome.seconds += job.seconds
                outcome.failures += job.show()
                if passed:  # the report of a failure refers to its files
                    remover.submit(job.remove_files)
            if time.monotonic() - reported > PROGRESS_INTERVAL_S:
                idle = (_idle_seconds() - idle_s) / (time.monotonic() - reported)
                reported, idle_s = time.monotonic(), _idle_seconds()
                names = ", ".join(f"{job.part.name} for {job.seconds:.0f} s" for job in running)
                say(f"    running: {names}; waiting: {len(waiting)} commands; CPU idle: {idle:.0%}")
            time.sleep(0.1)
    finally:
        for job in running:
            job.kill()
            remover.submit(job.remove_files)
        remover.shutdown(wait=False)  # print the summary first; the interpreter waits at exit
    return outcomes
