"""Runs disk work without blocking the loop, while only the loop changes state. Pure.

A job is a generator. It yields each blocking call, and is resumed on the loop with the call's
result or exception. A yielded call must touch nothing that the loop uses meanwhile.

On a fast, busy disk the loop makes the calls itself: a change of thread costs as much as a sync.
"""

from collections.abc import Callable, Generator
from typing import Any, Protocol

type Step = Callable[[], object]
type Steps[Result] = Generator[Step, Any, Result]


class RunningStep(Protocol):
    """A call that a worker has accepted."""

    def done(self) -> bool: ...

    def result(self) -> object:
        """Wait for the call, and return its result or raise its exception."""


class Worker(Protocol):
    """One thread for blocking calls. A call that outlasts ``submit`` requests a tick."""

    def is_disk_slow(self) -> bool: ...

    def is_needed(self) -> bool:
        """Whether the next job must use the thread."""

    def submit(self, step: Step, /) -> RunningStep:
        """Start the call. On a fast disk, wait a moment for its end."""

    def run_here(self, step: Step, /) -> object:
        """Make the call in this thread, and take its duration into account."""


class StepRunner:
    """Runs one job at a time. Its methods raise what the job raises, which ends the job."""

    def __init__(self, worker: Worker | None = None) -> None:
        self._worker = worker
        self._job: Steps[None] | None = None
        self.is_busy = False  # Whether ``_job`` is set.
        self._running: RunningStep | None = None
        self.uses_thread = False  # Whether the current job, or else the last job, uses the thread.

    @property
    def is_disk_slow(self) -> bool:
        return self._worker is not None and self._worker.is_disk_slow()

    def start(self, job: Steps[None], *, in_same_thread: bool = False) -> None:
        """Run ``job`` as far as possible. It may need the thread that the last job used."""
        assert not self.is_busy
        if not in_same_thread:
            self.uses_thread = self._worker is not None and self._worker.is_needed()
        self._job = job
        self.is_busy = True
        self._resume(None, None)

    @property
    def can_move_to_thread(self) -> bool:
        return self._worker is not None and not self.uses_thread

    def move_to_thread(self) -> None:
        """Make the remaining calls of the current job in the thread."""
        self.uses_thread = True

    def poll(self) -> None:
        """Continue the job if its call has ended."""
        if self._running is not None and self._running.done():
            self._collect(self._running)

    def finish(self) -> None:
        """Block until the job has ended."""
        while self._running is not None:
            self._collect(self._running)

    def _collect(self, running: RunningStep) -> None:
        self._running = None
        self._resume(*_outcome(running.result))

    def _resume(self, result: object, error: BaseException | None) -> None:
        job = self._job
        worker = self._worker
        assert job is not None
        try:
            while self._running is None:
                step = job.send(result) if error is None else job.throw(error)
                if worker is None:
                    result, error = _outcome(step)
                elif not self.uses_thread:
                    result, error = _outcome(worker.run_here, step)
                elif (running := worker.submit(step)).done():
                    result, error = _outcome(running.result)
                else:
                    self._running = running
        except StopIteration:
            pass
        finally:
            if self._running is None:
                self._job = None
                self.is_busy = False


def _outcome(
    call: Callable[..., object], *arguments: object
) -> tuple[object, BaseException | None]:
    try:
        return call(*arguments), None
    except BaseException as error:  # noqa: BLE001 - it is raised again inside the job
        return None, error
