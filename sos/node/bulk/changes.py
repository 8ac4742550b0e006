"""Runs the changes of one bulk request, reads their bodies, and responds with their outcomes."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final, NamedTuple, Self

from sos.admin.bulk.server import BulkCall
from sos.base.limits import KEY_BYTES_MAX
from sos.s3.errors import S3Error
from sos.service.ingest.messages import (
    CHANGES_MAX,
    WHOLE_BYTES_MAX,
    ImportedVersion,
    NewVersion,
    Outcome,
    Revision,
    Status,
    decode,
    encode,
)
from sos.service.ingest.outcomes import ChangeRefused
from sos.service.objects.server_side_copy import one_piece

# The changes of one request that run at once. With ``WHOLE_BYTES_MAX``, they hold at most 16 MiB.
_CONCURRENT_MAX: Final = 64


class _Started(NamedTuple):
    task: asyncio.Task[Outcome]
    awaited: asyncio.Task[Outcome] | None  # The change that must end before this one begins.


class Changes:
    """Runs the changes of one request concurrently, except that those of a key run in order."""

    def __init__(self, call: BulkCall, bucket: str | None, concurrent_max: int) -> None:
        """Without a ``bucket``, the keys are the ids of blobs."""
        self._bucket = bucket
        self._call = call
        self._slots = asyncio.Semaphore(concurrent_max)
        self._outcomes: list[Outcome | asyncio.Task[Outcome]] = []
        self._failed: asyncio.Task[Outcome] | None = None
        self._last_of_key: dict[str, _Started] = {}

    def validate[Message: NewVersion | Revision | ImportedVersion](
        self,
        kind: type[Message],
        data: Any,  # noqa: ANN401 - from the client
        check: Callable[[Message], None],
    ) -> Message | None:
        """Decode and check the next change. If it is invalid, record that and return None.

        Raises: ValueError, if the request has too many changes.
        """
        self._check_count()
        key = ""
        try:
            change = decode(kind, data)
            key = _key_of(change)
            check(change)
        except (ValueError, S3Error) as error:
            self._outcomes.append(invalid(error))
            self._call.audit(Status.INVALID.name.lower(), self._subject(key))
            return None
        return change

    async def start(
        self, key: str, run: Callable[[], Awaitable[Outcome]], *, overlaps: bool = False
    ) -> asyncio.Task[Outcome]:
        """Start a change once there is room. Raises: the error of an earlier change.

        A change that ``overlaps`` begins together with the previous change of its key, so that the
        two can share a log entry. It must give OUT_OF_ORDER if it is applied first.
        """
        self._check_count()
        await self._slots.acquire()
        if self._failed is not None:
            self._failed.result()
        awaited = None
        if (previous := self._last_of_key.get(key)) is not None:
            awaited = previous.awaited if overlaps else previous.task
            run = partial(_behind, previous.task, run) if overlaps else run
        change = partial(run_audited, self._call, self._subject(key), run)
        task = asyncio.create_task(_after(awaited, change))
        self._last_of_key[key] = _Started(task, awaited)
        task.add_done_callback(self._end)
        self._outcomes.append(task)
        return task

    def _end(self, task: asyncio.Task[Outcome]) -> None:
        if task.cancelled() or task.exception() is not None:
            self._failed = self._failed or task
        self._slots.release()

    async def start_with_body(
        self,
        key: str,
        body: object,
        run: Callable[[AsyncIterator[bytes | memoryview]], Awaitable[Outcome]],
        *,
        overlaps: bool = False,
    ) -> None:
        """Start a change with its bytes. Raises: ValueError, if ``body`` is invalid or too large.

        If ``body`` is None, the bytes follow as a stream, and this call waits for the change.
        """
        if body is None:
            stream = BodyStream(self._call)
            running = await self.start(key, partial(run, stream))
            await running
            await stream.discard()
        elif isinstance(body, bytes) and len(body) <= WHOLE_BYTES_MAX:
            await self.start(key, lambda: run(one_piece(body)), overlaps=overlaps)
        else:
            raise ValueError("a large body must be sent as a stream")

    def _subject(self, key: str) -> dict[str, str]:
        if self._bucket is None:
            return {"blob": key}
        return {"bucket": self._bucket, "key": key[:KEY_BYTES_MAX]}

    def _check_count(self) -> None:
        if len(self._outcomes) >= CHANGES_MAX:
            raise ValueError(f"a request holds at most {CHANGES_MAX} changes")

    async def outcomes(self) -> list[Outcome]:
        """Wait for all changes. Raises: the error of the first that failed."""
        return [
            outcome if isinstance(outcome, Outcome) else await outcome for outcome in self._outcomes
        ]

    async def cancel(self) -> None:
        """Stop the changes that are still running."""
        started = (outcome for outcome in self._outcomes if not isinstance(outcome, Outcome))
        tasks = [task for task in started if not task.done()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@asynccontextmanager
async def changes_of(
    call: BulkCall, bucket: str | None, concurrent_max: int = _CONCURRENT_MAX
) -> AsyncIterator[Changes]:
    """Respond with the outcomes of the changes that the block starts."""
    changes = Changes(call, bucket, concurrent_max)
    try:
        yield changes
        await call.send_message([encode(outcome) for outcome in await changes.outcomes()])
    finally:
        await changes.cancel()


async def run_audited(
    call: BulkCall, subject: Mapping[str, object], run: Callable[[], Awaitable[Outcome]]
) -> Outcome:
    """Run a change, and log it even if the client never learns its outcome."""
    logged = "unknown"
    try:
        outcome = await run()
        logged = outcome.status.name.lower()
        return outcome
    finally:
        call.audit(logged, subject)


def _key_of(change: NewVersion | Revision | ImportedVersion) -> str:
    return change.target.key if isinstance(change, Revision) else change.key


async def _after(
    earlier: asyncio.Task[Outcome] | None, run: Callable[[], Awaitable[Outcome]]
) -> Outcome:
    if earlier is not None:
        await earlier
    return await run()


async def _behind(earlier: asyncio.Task[Outcome], run: Callable[[], Awaitable[Outcome]]) -> Outcome:
    """Run a change while ``earlier`` runs, and again if it has overtaken ``earlier``."""
    outcome = await run()
    if (await earlier).is_ok and outcome.status is Status.OUT_OF_ORDER:
        return await run()
    return outcome


class BodyStream:
    """The chunks of one body. A message ends them, and says whether the body is complete."""

    def __init__(self, call: BulkCall) -> None:
        self._call = call
        self._end: object = None  # The end message, which is [True] for a complete body.

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        chunk = await self._next_chunk()
        if chunk is not None:
            return chunk
        if self._end != [True]:
            raise ChangeRefused(Status.BODY_FAILED, "the client could not read the body")
        raise StopAsyncIteration

    async def discard(self) -> None:
        """Skip the chunks that are still unread."""
        while await self._next_chunk() is not None:
            pass

    async def _next_chunk(self) -> bytes | None:
        """Return the next chunk, or None at the end message, which is kept in ``_end``."""
        if self._end is not None:
            return None
        item = await self._call.receive()
        if item is None:
            raise ValueError("the request ends within a body")
        if isinstance(item, list):
            self._end = item
            return None
        return item


def invalid(error: ValueError | S3Error) -> Outcome:
    return Outcome(status=Status.INVALID, reason=str(error))
