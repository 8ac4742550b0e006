"""One connection to a broker, on its own thread and event loop.

The client libraries are slow to import, resolve names in their loop's thread pool, and leave tasks
behind after a failure. On a private loop, none of that affects Raft, S3 requests or another
webhook, and closing the loop ends every task.
"""

import asyncio
import logging
import threading
from contextlib import suppress
from typing import Final, assert_never

from sos.net.connection_errors import connection_cause
from sos.net.queue_libraries import LIBRARIES, brokers_without_library, describe_missing
from sos.net.queue_urls import (
    AmqpExchange,
    KafkaTopic,
    NatsSubject,
    Queue,
    broker_of,
    parse_queue_url,
)
from sos.workers.webhooks.attempts import ATTEMPT_S_MAX, Failure, Message
from sos.workers.webhooks.queues.publisher import (
    BrokerBlocked,
    Publisher,
    PublishFailed,
    Unroutable,
)

_CLOSE_S_MAX: Final = 1.0
# These loggers quote URLs, users and the broker's text, and repeat each failed attempt.
_LIBRARY_LOGGERS: Final = ("aiokafka", "nats", "aio_pika", "aiormq", "pamqp")
_NO_LOG: Final = logging.NullHandler()
_THREAD_NAME: Final = "queue"


class QueueConnection:
    """Connects at the first message, and ends at the first failure. Use it from one event loop."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._queue = parse_queue_url(url)
        broker = broker_of(url)
        assert broker is not None
        self._broker = broker
        # The failure that ended the connection. The attempts in progress all report it.
        self._end: asyncio.Future[Failure] = asyncio.get_running_loop().create_future()
        self._loop: asyncio.AbstractEventLoop | None = None
        # Only the thread writes these two.
        self._publisher: Publisher | None = None
        self._connecting: asyncio.Task[Publisher] | None = None

    def serves(self, url: str) -> bool:
        """Return whether the connection is to ``url`` and can still be used."""
        is_lost = self._publisher is not None and self._publisher.is_lost
        return url == self._url and not self._end.done() and not is_lost

    async def publish(self, message: Message, headers: dict[str, str]) -> Failure | None:
        """Make one attempt. Return None once the broker has confirmed the message."""
        assert not self._end.done(), "`serves` comes first"
        try:
            loop = self._loop or self._start_thread()
        except OSError, RuntimeError, MemoryError:
            return self._fail(Failure("the node has no thread or file descriptor left"))
        running = asyncio.run_coroutine_threadsafe(self._attempt(message, headers), loop)
        attempt = asyncio.wrap_future(running)
        try:
            # The time limit is on this side, so it also holds if a library blocks its thread.
            await asyncio.wait(
                (attempt, self._end), timeout=ATTEMPT_S_MAX, return_when=asyncio.FIRST_COMPLETED
            )
        finally:
            is_late = attempt.cancel()
        if is_late:
            return self._fail(Failure(connection_cause(TimeoutError(), ATTEMPT_S_MAX)))
        if attempt.cancelled():  # A library cancels what waits for a connection that it has lost.
            return self._fail(Failure(connection_cause(ConnectionError(), ATTEMPT_S_MAX)))
        try:
            failure = attempt.result()
        except (BrokerBlocked, Unroutable) as error:
            return Failure(str(error), is_unroutable=isinstance(error, Unroutable))
        return None if failure is None else self._fail(failure)

    def close(self) -> None:
        """End the connection. The thread disconnects in the background."""
        self._fail(Failure("the connection closed before the broker's confirmation"))

    def _fail(self, failure: Failure) -> Failure:
        """End the connection, and return the first failure that it had."""
        if not self._end.done():
            self._end.set_result(failure)
            if self._loop is not None:
                self._loop.call_soon_threadsafe(self._loop.stop)
        return self._end.result()

    def _start_thread(self) -> asyncio.AbstractEventLoop:
        loop = asyncio.SelectorEventLoop()
        # The errors of a library's background tasks also fail an attempt, which reports them.
        loop.set_exception_handler(lambda _loop, _context: None)
        threading.Thread(target=self._run, args=(loop,), name=_THREAD_NAME, daemon=True).start()
        self._loop = loop
        return loop

    # The methods below run on the thread.

    def _run(self, loop: asyncio.AbstractEventLoop) -> None:
        try:
            loop.run_forever()
            loop.run_until_complete(self._disconnect())
        finally:
            loop.close()

    async def _attempt(self, message: Message, headers: dict[str, str]) -> Failure | None:
        if self._connecting is None:
            self._connecting = asyncio.create_task(self._connect())
        try:
            publisher = await asyncio.shield(self._connecting)
            await publisher.publish(message, headers)
        except BrokerBlocked, Unroutable:
            raise
        except PublishFailed as error:
            return Failure(str(error))
        except OSError as error:
            return Failure(connection_cause(error, ATTEMPT_S_MAX))
        except Exception as error:  # noqa: BLE001 - a worker: an error's text may hold a password
            return Failure(f"{LIBRARIES[self._broker].package} failed with {type(error).__name__}")
        return None

    async def _connect(self) -> Publisher:
        if self._broker in brokers_without_library():
            raise PublishFailed(describe_missing(self._broker))
        _silence_libraries()
        try:
            self._publisher = _new_publisher(self._queue)
        except ImportError as error:  # The library's own dependencies can be missing too.
            raise PublishFailed(describe_missing(self._broker)) from error
        await self._publisher.connect()
        return self._publisher

    async def _disconnect(self) -> None:
        if self._connecting is not None:
            self._connecting.cancel()
        if self._publisher is not None:
            await asyncio.wait([asyncio.create_task(self._publisher.close())], timeout=_CLOSE_S_MAX)
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        with suppress(ValueError):  # There may be no task left.
            await asyncio.wait(tasks, timeout=_CLOSE_S_MAX)


def _silence_libraries() -> None:
    for name in _LIBRARY_LOGGERS:
        logging.getLogger(name).propagate = False
        logging.getLogger(name).addHandler(_NO_LOG)
    logging.getLogger("asyncio").addFilter(_is_from_another_thread)


def _is_from_another_thread(record: logging.LogRecord) -> bool:
    return record.threadName != _THREAD_NAME


def _new_publisher(queue: Queue) -> Publisher:
    """Import the library of one kind of broker. Raises: ImportError."""
    match queue:
        case KafkaTopic():
            from sos.workers.webhooks.queues.kafka import KafkaPublisher

            return KafkaPublisher(queue)
        case NatsSubject():
            from sos.workers.webhooks.queues.nats import NatsPublisher

            return NatsPublisher(queue)
        case AmqpExchange():
            from sos.workers.webhooks.queues.amqp import AmqpPublisher

            return AmqpPublisher(queue)
        case _:
            assert_never(queue)
