"""Runs asynchronous work concurrently, in batches, or one run at a time."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager

from sos.base.errors import first_error

type _Handler[Item, Result] = Callable[[list[Item]], Awaitable[Sequence[Result]]]


@asynccontextmanager
async def task_group() -> AsyncIterator[asyncio.TaskGroup]:
    """Open a task group that raises its first error instead of an ``ExceptionGroup``."""
    try:
        async with asyncio.TaskGroup() as tasks:
            yield tasks
    except ExceptionGroup as group:
        raise first_error(group) from None


async def for_each[Item](
    items: Iterator[Item], handle: Callable[[Item], Awaitable[None]], parallel: int
) -> None:
    """Handle up to ``parallel`` items at once. The first error cancels the rest, and is raised."""

    async def work() -> None:
        for item in items:
            await handle(item)
            await asyncio.sleep(0)  # Lets Ctrl-C through.

    async with task_group() as tasks:
        for _ in range(parallel):
            tasks.create_task(work())


def batches[Item](
    items: Iterable[Item], size_of: Callable[[Item], int], count_max: int, full_bytes: int
) -> Iterator[list[Item]]:
    """Split ``items`` into lists, each of which ends once it reaches either limit."""
    batch: list[Item] = []
    size_bytes = 0
    for item in items:
        batch.append(item)
        size_bytes += size_of(item)
        if len(batch) >= count_max or size_bytes >= full_bytes:
            yield batch
            batch = []
            size_bytes = 0
    if batch:
        yield batch


class SerialTask:
    """Runs work in the background, one run at a time. A new request replaces one that still waits.

    An error of the work goes to the event loop's exception handler. A request that was waiting
    behind the failed run is dropped.
    """

    def __init__(self) -> None:
        self._waiting: Callable[[], Awaitable[None]] | None = None
        self._task: asyncio.Task[None] | None = None

    @property
    def is_running(self) -> bool:
        return self._task is not None and not self._task.done()

    def request(self, work: Callable[[], Awaitable[None]]) -> None:
        self._waiting = work
        if not self.is_running:
            self._task = asyncio.create_task(self._run())
            # ``result`` raises the work's error, which the loop passes to its exception handler.
            self._task.add_done_callback(lambda task: task.cancelled() or task.result())

    async def wait(self) -> None:
        """Wait until no work is left, or raise the error of the last run if it has failed.

        Cancelling the caller does not cancel the work.
        """
        if self._task is not None:
            await asyncio.shield(self._task)

    async def _run(self) -> None:
        while (work := self._waiting) is not None:
            self._waiting = None
            await work()


class Batcher[Item, Result]:
    """Combines the items that tasks submit during one call of a handler into the next call.

    The handler is not stored, because it is usually a method of the owner, which would be a cycle.
    """

    def __init__(self) -> None:
        self._queue: asyncio.Queue[tuple[Item, asyncio.Future[Result]]] = asyncio.Queue()

    @asynccontextmanager
    async def serving(
        self, handle: _Handler[Item, Result], *, parallel: int, count_max: int
    ) -> AsyncIterator[None]:
        """Handle batches during the block. An error in a batch cancels the block, and is raised."""
        async with task_group() as tasks:
            workers = [tasks.create_task(self._serve(handle, count_max)) for _ in range(parallel)]
            yield
            for worker in workers:
                worker.cancel()

    def submit(self, item: Item) -> asyncio.Future[Result]:
        """Queue an item, and return the future of its result.

        The future completes only while ``serving`` is active, and never if its batch fails.
        """
        result: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        self._queue.put_nowait((item, result))
        return result

    async def _serve(self, handle: _Handler[Item, Result], count_max: int) -> None:
        while True:
            batch = [await self._queue.get()]
            while len(batch) < count_max and not self._queue.empty():
                batch.append(self._queue.get_nowait())
            results = await handle([item for item, _ in batch])
            for (_, waiter), result in zip(batch, results, strict=True):
                if not waiter.cancelled():
                    waiter.set_result(result)
