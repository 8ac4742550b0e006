"""Typed background jobs: the core does no blob I/O, so it delegates that work to gateway 0.

The core starts a job in a ``sos.cluster.schedulers.jobs.JobSlot``, and
``sos.node.gateway_wiring.jobs`` registers its handler. Both processes run the same release, so a
job's types may change freely. Pure.
"""

from collections.abc import Awaitable, Callable
from typing import Any, get_args

from msgspec import Struct, msgpack

from sos.base.errors import SosError

type Report[Progress] = Callable[[Progress], None]
type Handler[J: Job[Any, Any]] = Callable[[J, Report[Any]], Awaitable[object]]


class Job[Progress, Result](Struct, frozen=True):
    """The base of all jobs. A subclass has the arguments as fields, and names two more types.

    For example, ``class CountBlobs(Job[None, int], frozen=True)`` reports no progress and returns a
    number. Any type that msgspec can decode will do.
    """

    def decode_progress(self, data: bytes) -> Progress:
        progress: Progress = msgpack.decode(data, type=self._types()[0])
        return progress

    def decode_result(self, data: bytes) -> Result:
        result: Result = msgpack.decode(data, type=self._types()[1])
        return result

    def _types(self) -> tuple[Any, ...]:
        return get_args(vars(type(self))["__orig_bases__"][0])


class JobFailed(SosError):
    """A job raised an error, was cancelled, or lost its gateway."""


class JobHandlers:
    """The gateway's table of jobs. A job is identified by the name of its class."""

    def __init__(self) -> None:
        self._handlers: dict[str, tuple[type, Handler[Any]]] = {}

    def register[J: Job[Any, Any]](self, job: type[J], handler: Handler[J]) -> None:
        """Run ``handler(job, report)`` for each job of this class."""
        assert job.__name__ not in self._handlers
        self._handlers[job.__name__] = (job, handler)

    async def run(self, kind: str, arguments: bytes, report: Report[bytes]) -> bytes:
        """Run an encoded job, and return its encoded result."""
        job_type, handler = self._handlers[kind]
        job: object = msgpack.decode(arguments, type=job_type)
        return msgpack.encode(await handler(job, lambda progress: report(msgpack.encode(progress))))
