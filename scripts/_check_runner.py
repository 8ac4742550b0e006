"""Runs the jobs of `check.py` side by side, and prints each output when its job ends."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

from _check_parts import IS_LINUX, Command, Load, Part
from _environment import ROOT, say

from tests.support.check.results import Result, read_results
from tests.support.check.saved_run import SavedRun
from tests.support.check.selection import Selection
from tests.support.ports import split_ports

# With more cores, a lane's range of ports would be too small.
CORES = min(12, len(os.sched_getaffinity(0)) if IS_LINUX else os.cpu_count() or 1)
# One more lane than cores fills the gaps. Further lanes would only keep more idle nodes running.
_LANE_COUNT = CORES + 1
# How many jobs of each load should be able to run at once.
LANES = {Load.COMPUTES: CORES, Load.WAITS: _LANE_COUNT, Load.REAL_TIME: 1}
_PROGRESS_INTERVAL_S = 30.0
# A job is killed after this long without a result. Each test also has its own, shorter timeout.
_SILENCE_S_MAX = 2000
_STOP_GRACE_S = 15
# pytest exits with 5 if it ran no test, as when all cases of a batch passed in an earlier run.
_PYTEST_PASSED = (0, 5)
_PYTEST_FAILED = (1,)


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """A command of a static check, or a pytest command with its batch of ``selections``."""

    part: Part
    command: Command
    selections: Sequence[Selection] = ()
    passed: Sequence[str] = ()  # the selected cases that need not run again

    @property
    def files(self) -> list[str]:
        return sorted({selection.file for selection in self.selections})


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    job: Job
    results: list[Result]
    error: str  # a failure that belongs to no single test, or ""
    cpu_s: float

    @property
    def has_passed(self) -> bool:
        return not self.error and all(result.outcome != "failed" for result in self.results)


def _reaped_cpu_s() -> float:
    used = os.times()
    return used.children_user + used.children_system


def _idle_s() -> float:
    """Return how long the average core has been idle since boot. Only Linux reports that."""
    try:
        return float(Path("/proc/uptime").read_text().split()[1]) / (os.cpu_count() or 1)
    except OSError:
        return 0.0


if sys.platform == "win32":
    _OWN_GROUP = {"creationflags": subprocess.CREATE_NEW_PROCESS_GROUP}

    def _interrupt_group(process: subprocess.Popen[bytes]) -> None:
        # Ctrl-C cannot be sent to one group, and a tree cannot be found once its root has exited.
        _kill_group(process)

    def _kill_group(process: subprocess.Popen[bytes]) -> None:
        if process.poll() is None:
            subprocess.run(["taskkill", "/F", "/T", "/PID", str(process.pid)], capture_output=True)
            process.kill()

else:
    _OWN_GROUP = {"start_new_session": True}

    def _interrupt_group(process: subprocess.Popen[bytes]) -> None:
        with suppress(ProcessLookupError, PermissionError):  # macOS refuses a group of zombies.
            os.killpg(process.pid, signal.SIGINT)

    def _kill_group(process: subprocess.Popen[bytes]) -> None:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)


class _RunningJob:
    def __init__(self, job: Job, lane: int, results: Path) -> None:
        self.job = job
        self.lane = lane
        self._results = results
        self._started = self._last_result_at = time.monotonic()
        self._results_bytes = 0
        # Runs of pytest that share a temporary directory race to remove each other's old files.
        self._scratch = Path(tempfile.mkdtemp(prefix="sos-"))
        self._output = self._scratch / "output.txt"
        self._batch = self._scratch / "batch.json"
        settings = {
            "SOS_TEST_PORTS": split_ports(_LANE_COUNT)[lane],
            "PYTEST_DEBUG_TEMPROOT": str(self._scratch),
            "PYTEST_ADDOPTS": "",  # They are in the command, and must not reach nested runs.
        }
        if sys.platform == "win32":
            settings["PYTHONUTF8"] = "1"  # The tests read the repository's files as text.
        with self._output.open("wb") as output:
            self._process = subprocess.Popen(
                [*job.command, *(self._write_batch() if job.selections else ())],
                cwd=ROOT,
                env={**os.environ, **settings},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                **_OWN_GROUP,  # so that ``stop`` reaches everything that it started
            )

    def _write_batch(self) -> list[str]:
        """Describe the batch for the plugin, and return pytest's arguments for it."""
        selections = [asdict(selection) for selection in self.job.selections]
        batch = {"selections": selections, "passed": self.job.passed, "results": str(self._results)}
        self._batch.write_text(json.dumps(batch))
        return ["-p", "tests.support.check.plugin", f"--batch={self._batch}", *self.job.files]

    def results(self) -> list[Result]:
        return list(read_results([self._results]).values())

    def poll(self) -> Outcome | None:
        """Return None while the job runs. Stop the job if it makes no progress."""
        before_s = _reaped_cpu_s()
        code = self._process.poll()
        if code is None:
            if self._silent_s() < _SILENCE_S_MAX:
                return None
            self.interrupt()
            self.stop()
        results = self.results()
        if any(result.outcome == "failed" for result in results):
            expected_codes = _PYTEST_PASSED + _PYTEST_FAILED
        else:
            expected_codes = _PYTEST_PASSED if self.job.selections else (0,)
        if code is None:
            error = f"stopped after {_SILENCE_S_MAX} s without a result"
        elif self._batch.exists():
            error = f"pytest exited with code {code} before all its tests had run"
        else:
            error = "" if code in expected_codes else f"the command exited with code {code}"
        if error:  # Any test of the batch may be the cause, so a resumed run repeats them all.
            self._results.unlink()
        cpu_s = _reaped_cpu_s() - before_s + sum(result.orphans_cpu_s for result in results)
        # Chromium leaves orphans too, which only the measurements of the tests include.
        cpu_s = max(cpu_s, sum(result.cpu_s for result in results))
        return Outcome(job=self.job, results=results, error=error, cpu_s=cpu_s)

    def _silent_s(self) -> float:
        if (size := self._results.stat().st_size) != self._results_bytes:
            self._results_bytes, self._last_result_at = size, time.monotonic()
        return time.monotonic() - self._last_result_at

    def interrupt(self) -> None:
        """Act as Ctrl-C does, so that the tests stop their nodes and unmount their disks."""
        _interrupt_group(self._process)

    def stop(self) -> None:
        with suppress(subprocess.TimeoutExpired, KeyboardInterrupt):
            self._process.wait(_STOP_GRACE_S)
        _kill_group(self._process)
        self._process.wait()

    def show(self, remark: str) -> None:
        times = f"{time.monotonic() - self._started:.0f} s, {remark}"
        say(f"--- {self.job.part.name}: {self.job.part.purpose} ({times})")
        sys.stdout.buffer.write(self._output.read_bytes())
        sys.stdout.flush()

    def remove_files(self) -> None:
        shutil.rmtree(self._scratch, ignore_errors=True)


def _next_job(waiting: list[Job], running: list[_RunningJob], lane: int) -> Job | None:
    """Choose the job for a free lane, or None to leave it free.

    Real-time jobs run first and one at a time. Each other core then gets one job that computes.
    """
    first = {job.part.load: job for job in reversed(waiting)}
    if any(each.job.part.load is Load.REAL_TIME for each in running):
        return first.get(Load.COMPUTES) if len(running) < CORES else None
    preferred = Load.COMPUTES if lane % 3 == 0 else Load.WAITS
    return first.get(Load.REAL_TIME) or first.get(preferred, waiting[0])


def _describe_progress(outcomes: list[Outcome], running: list[_RunningJob]) -> str:
    results = [result for outcome in outcomes for result in outcome.results]
    results += [result for each in running for result in each.results()]
    failed = sum(result.outcome == "failed" for result in results)
    names = ", ".join(each.job.part.name for each in running)
    return f"tests done: {len(results)}; failures: {failed}; running: {names}"


def run(jobs: list[Job], saved: SavedRun) -> list[Outcome]:
    """Run the jobs, roughly in order. Each result is in ``saved`` as soon as its test ends."""
    waiting = list(jobs)
    outcomes: list[Outcome] = []
    running: list[_RunningJob] = []
    reported, idle_s = time.monotonic(), _idle_s()
    # Removing one job's files can take minutes on a disk that discards freed blocks.
    remover = ThreadPoolExecutor(_LANE_COUNT)
    try:
        while waiting or running:
            while waiting and len(running) < _LANE_COUNT:
                lane = min({*range(_LANE_COUNT)} - {each.lane for each in running})
                job = _next_job(waiting, running, lane)
                if job is None:
                    break
                waiting.remove(job)
                running.append(_RunningJob(job, lane, saved.new_file()))
            for each in list(running):
                if outcome := each.poll():
                    running.remove(each)
                    outcomes.append(outcome)
                    each.show(f"CPU {outcome.cpu_s:.0f} s" if IS_LINUX else "done")
                    if outcome.has_passed:  # the report of a failure refers to its files
                        remover.submit(each.remove_files)
            if time.monotonic() - reported > _PROGRESS_INTERVAL_S:
                idle = (_idle_s() - idle_s) / (time.monotonic() - reported)
                reported, idle_s = time.monotonic(), _idle_s()
                progress = _describe_progress(outcomes, running)
                load = f"; CPU idle: {idle:.0%}" if IS_LINUX else ""
                say(f"    {progress}; waiting: {len(waiting)} jobs{load}")
            time.sleep(0.1)
    finally:
        for each in running:
            each.interrupt()
        for each in running:
            each.stop()
            if any(result.outcome == "failed" for result in each.results()):
                each.show("stopped")
            else:
                remover.submit(each.remove_files)
        remover.shutdown(wait=False)  # print the summary first; the interpreter waits at exit
    return outcomes
