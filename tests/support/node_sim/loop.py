"""The event loop of one simulated process: virtual time, serialized threads, abrupt death."""

import asyncio
import sys
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine
from concurrent.futures import Executor, ThreadPoolExecutor
from contextvars import Context
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from tests.support.raft_sim.world import SimClock, World

if TYPE_CHECKING:
    from tests.support.node_sim.streams import End, Listener, Streams, Transport

# Each iteration takes time, or a task that never waits would stop the clock forever.
_TURN_S = 2e-6
_DEFAULT_THREADS = 6
_DEVICE_POLL_S = 0.05
_HAND_OVER_S = (0.00002, 0.0003)  # the delay between a loop and its threads


class Death(SystemExit):
    """Ends the process in the middle of an operation. asyncio propagates a ``SystemExit``."""


@dataclass(slots=True)
class _Pool:
    """The threads of one executor."""

    executor: Executor | None  # kept so that its id is not reused
    threads: int
    running: int = 0
    jobs: deque[tuple[asyncio.Future[Any], Callable[..., Any], tuple[Any, ...]]] = field(
        default_factory=deque
    )


class SimLoop(asyncio.AbstractEventLoop):
    """The part of an event loop that asyncio and SOS use, driven by the events of a ``World``."""

    def __init__(self, world: World, clock: SimClock, streams: Streams, machine: str) -> None:
        self.world = world
        self.clock = clock
        self.streams = streams
        self.machine = machine
        self.is_dead = False
        self.unhandled_errors: list[dict[str, Any]] = []  # contexts passed to the exception handler
        self.transports: dict[Transport, None] = {}
        self.death_callbacks: dict[int, Callable[[], None]] = {}  # called when the process dies
        self.is_blocked = False  # A callback waits for a device, so nothing is run or sent.
        # While a job runs in a thread, this collects the waits that will delay its result.
        self.job_waits: list[Callable[[], bool]] | None = None
        self._is_paused = False
        self._ready: deque[asyncio.Handle] = deque()
        self._is_turn_due = False
        self._busy_until = 0.0
        self._pools: dict[int, _Pool] = {}
        self._held: list[Callable[[], None]] = []  # thread jobs that became due during a pause
        self._tasks = 0
        self._handler: Callable[[asyncio.AbstractEventLoop, dict[str, Any]], object] | None = None

    # --- life cycle -------------------------------------------------------------------------------
    def pause(self) -> None:
        """Pause the process, like SIGSTOP."""
        self._is_paused = True

    def resume(self) -> None:
        """Resume the process, like SIGCONT."""
        if not self._is_paused:
            return
        self._is_paused = False
        self._continue()

    def _continue(self) -> None:
        held, self._held = self._held, []
        for job in held:
            self.world.at(0.0, job)
        self._schedule()

    @property
    def runs(self) -> bool:
        return not (self.is_dead or self._is_paused or self.is_blocked)

    def wait_while(self, must_wait: Callable[[], bool], then: Callable[[], None]) -> None:
        """Make the running job or callback wait for a device, and call ``then`` afterwards.

        The caller cannot be suspended, so it runs to its end now. Its effects are hidden instead:
        a job delivers its result late, and a loop stops and sends nothing.
        """
        if self.job_waits is not None:
            self.job_waits.append(must_wait)
            then()
        elif self.is_blocked:
            then()
        else:
            self.world.count("loop_blocked_by_disk")
            self.is_blocked = True
            self._after([must_wait], lambda: (then(), self._unblock()))

    def _after(self, waits: list[Callable[[], bool]], action: Callable[[], object]) -> None:
        if self.is_dead:
            return
        if any(must_wait() for must_wait in waits):
            self.world.at(_DEVICE_POLL_S, lambda: self._after(waits, action))
        else:
            action()

    def _unblock(self) -> None:
        self.is_blocked = False
        self.streams.release_held()
        self._continue()

    def die(self) -> None:
        """Kill the process. ``finally`` blocks have no effect: its disk and sockets are dead."""
        if self.is_dead:
            return
        self.is_dead = True
        current = asyncio.current_task(self) if asyncio._get_running_loop() is self else None
        tasks = [task for task in asyncio.all_tasks(self) if task is not current]
        for task in sorted(tasks, key=lambda task: int(task.get_name())):
            task._log_destroy_pending = False  # type: ignore[attr-defined]
            self._end(task.get_coro())
        if current is not None:
            current._log_destroy_pending = False  # type: ignore[attr-defined]
        self._ready.clear()
        self._held.clear()
        if self.is_blocked:
            self._unblock()
        for notify in list(self.death_callbacks.values()):
            notify()

    def _end(self, coroutine: Any) -> None:
        """Unwind ``coroutine`` now, in a fixed order, instead of during garbage collection."""
        before = asyncio._get_running_loop()
        asyncio._set_running_loop(self)
        try:
            coroutine.close()
        except Exception, Death:  # noqa: BLE001 - errors of a dead process are ignored
            return
        finally:
            asyncio._set_running_loop(before)

    # --- iterations -------------------------------------------------------------------------------
    def _schedule(self) -> None:
        if self._ready and not self._is_turn_due and self.runs:
            self._is_turn_due = True
            self.world.at(max(self._busy_until - self.world.now, 0.0) + _TURN_S, self._turn)

    def _turn(self) -> None:
        self._is_turn_due = False
        if not self.runs:
            return
        # The iteration that scheduled this one is still running
        if self.world.now < self._busy_until:
            self._schedule()
            return
        asyncio._set_running_loop(self)
        sys.set_asyncgen_hooks(finalizer=self._close_generator)
        try:
            for _ in range(len(self._ready)):
                handle = self._ready.popleft()
                if not handle._cancelled:
                    handle._run()
                if self.is_dead or self.is_blocked:
                    return
        except Death:
            assert self.is_dead, "Death was raised in a live process"
            return
        finally:
            asyncio._set_running_loop(None)
            self._busy_until = self.world.now + self.clock.spent_s
            self.clock.spent_s = 0.0
        self._schedule()

    def _close_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        if not self.is_dead:
            self.create_task(generator.aclose())

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        if not self.is_dead:
            self._ready.append(handle)
            self._schedule()
        return handle

    call_soon_threadsafe = call_soon  # type: ignore[assignment]

    def call_later(  # type: ignore[override]
        self,
        delay: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at(  # type: ignore[override]
        self,
        when: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        timer = asyncio.TimerHandle(when, callback, args, self, context)
        if not self.is_dead:
            self._arm(timer)
        return timer

    def _arm(self, timer: asyncio.TimerHandle) -> None:
        left_s = max(timer.when() - self.time(), 0.0) / self.clock.rate
        self.world.at(left_s, lambda: self._ring(timer))

    def _ring(self, timer: asyncio.TimerHandle) -> None:
        if self.is_dead or timer.cancelled():
            return
        if self.time() + 1e-4 < timer.when():  # the clock has slowed down since the timer was set
            self._arm(timer)
            return
        self._ready.append(timer)
        self._schedule()

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Do nothing: the timer's event still fires, and finds the handle cancelled."""

    def time(self) -> float:
        return self.clock.monotonic()

    # --- tasks ------------------------------------------------------------------------------------
    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(  # type: ignore[override]
        self,
        coro: Coroutine[Any, Any, Any],
        *,
        name: str | None = None,
        context: Context | None = None,
    ) -> asyncio.Task[Any]:
        self._tasks += 1
        task = asyncio.Task(coro, loop=self, name=str(self._tasks), context=context)
        if self.is_dead:
            coro.close()  # the coroutine never starts
            task._log_destroy_pending = False  # type: ignore[attr-defined]
        return task

    # --- threads ----------------------------------------------------------------------------------
    def run_in_executor(  # type: ignore[override]
        self, executor: Executor | None, func: Callable[..., Any], *args: Any
    ) -> asyncio.Future[Any]:
        future = self.create_future()
        pool = self._pools.get(id(executor))
        if pool is None:
            threads = _DEFAULT_THREADS
            if isinstance(executor, ThreadPoolExecutor):
                threads = executor._max_workers
            pool = self._pools[id(executor)] = _Pool(executor, threads)
        pool.jobs.append((future, func, args))
        self._start_jobs(pool)
        return future

    def _start_jobs(self, pool: _Pool) -> None:
        while pool.jobs and pool.running < pool.threads:
            pool.running += 1
            self.world.at(self.world.process.uniform(*_HAND_OVER_S), lambda: self._work(pool))

    def _work(self, pool: _Pool) -> None:
        """Run the next job now, and deliver its result after the disk time that it used."""
        if self._waits(lambda: self._work(pool)):
            return
        while pool.jobs:
            future, func, args = pool.jobs.popleft()
            if not future.cancelled():
                break
        else:
            pool.running -= 1
            return
        result: Any = None
        error: BaseException | None = None
        waits = self.job_waits = []
        with self.clock.in_thread():
            try:
                result = func(*args)
            except Death:
                assert self.is_dead, "Death was raised in a live process"
                return
            except BaseException as raised:  # noqa: BLE001 - as concurrent.futures does
                error = raised
            finally:
                self.job_waits = None
            took_s = self.clock.spent_s
        delay_s = took_s + self.world.process.uniform(*_HAND_OVER_S)
        done = partial(self._done, pool, future, result, error)
        self._after(waits, partial(self.world.at, delay_s, done))

    def _done(
        self, pool: _Pool, future: asyncio.Future[Any], result: Any, error: BaseException | None
    ) -> None:
        if self._waits(lambda: self._done(pool, future, result, error)):
            return
        pool.running -= 1
        self._start_jobs(pool)
        if future.done():
            return
        if error is None:
            future.set_result(result)
        elif isinstance(error, StopIteration):
            future.set_exception(RuntimeError("a job raised StopIteration"))
        else:
            future.set_exception(error)

    def _waits(self, job: Callable[[], None]) -> bool:
        """Return whether ``job`` cannot run now. A paused process keeps the job for later."""
        if not self.runs and not self.is_dead:
            self._held.append(job)
        return not self.runs

    # --- sockets: ``streams.py`` ------------------------------------------------------------------
    async def create_connection(  # type: ignore[override]
        self,
        protocol_factory: Callable[[], asyncio.BaseProtocol],
        host: str,
        port: int,
    ) -> tuple[Transport, asyncio.BaseProtocol]:
        end = await self.streams.connect(self, f"{host}:{port}")
        return await self._attached(end, protocol_factory())

    async def _attached(
        self, end: End, protocol: asyncio.BaseProtocol
    ) -> tuple[Transport, asyncio.BaseProtocol]:
        """Attach ``protocol`` to ``end``, and return after its ``connection_made``."""
        transport = self.streams.attach(self, end, protocol)
        made = asyncio.Event()
        self.call_soon(made.set)
        await made.wait()
        return transport, protocol

    async def connect_accepted_socket(  # type: ignore[override]
        self, protocol_factory: Callable[[], asyncio.BaseProtocol], sock: Any
    ) -> tuple[Transport, asyncio.BaseProtocol]:
        return await self._attached(self.streams.taken(sock), protocol_factory())

    async def sock_connect(self, sock: Any, address: Any) -> None:
        """Connect in the simulation. ``sock`` is a real socket that serves only as a key."""
        self.streams.give(sock, await self.streams.connect(self, f"{address[0]}:{address[1]}"))

    async def create_server(  # type: ignore[override]
        self,
        protocol_factory: Callable[[], asyncio.BaseProtocol],
        *,
        sock: Listener,
        backlog: int = 0,
    ) -> SimServer:
        def accept() -> None:
            while sock.backlog:
                end, _ = sock.accept()
                self.streams.attach(self, self.streams.taken(end), protocol_factory())

        self.add_reader(sock, accept)
        return SimServer(self, sock)

    def add_reader(  # type: ignore[override]
        self, fd: Any, callback: Callable[..., object], *args: Any
    ) -> None:
        fd.add_reader(self, callback)

    def remove_reader(self, fd: Any) -> bool:
        return bool(fd.remove_reader(self))

    # --- general loop methods ---------------------------------------------------------------------
    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if self.is_dead:
            return
        if self._handler is not None:
            self._handler(self, context)
        else:
            self.unhandled_errors.append(context)

    def set_exception_handler(self, handler: Any) -> None:
        self._handler = handler

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return self.is_dead


class SimServer:
    """The part of ``asyncio.Server`` that SOS uses."""

    def __init__(self, loop: SimLoop, listener: Listener) -> None:
        self._loop = loop
        self._listener = listener

    def close(self) -> None:
        self._listener.remove_reader(self._loop)
