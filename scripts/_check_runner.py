"""Runs the commands of `check.py`, five at a time, and prints the output of each when it ends."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from _check_parts import Command, Part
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

    def show(self) -> None:
        """Print the command's output."""
        times = f"{self.seconds:.0f} s, CPU {self.cpu_seconds:.0f} s"
        say(f"--- {self.part.name}: {self.part.purpose} ({times})")
        self._output.seek(0)
        sys.stdout.buffer.write(self._output.read())
        sys.stdout.flush()
        self._output.close()

    def remove_files(self) -> None:
        shutil.rmtree(self._scratch, ignore_errors=True)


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
                fitting = (one for one in waiting if one[0].mostly_waits == (lane in WAITING_LANES))
                chosen = next(fitting, waiting[0])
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
                job.show()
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
