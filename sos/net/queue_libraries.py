"""The client libraries of the extra ``queues``, and which of them are installed."""

from functools import cache
from importlib.util import find_spec
from typing import Final, NamedTuple

from sos.net.queue_urls import Broker


class Library(NamedTuple):
    package: str
    module: str


LIBRARIES: Final = {
    Broker.KAFKA: Library("aiokafka", "aiokafka"),
    Broker.NATS: Library("nats-py", "nats"),
    Broker.AMQP: Library("aio-pika", "aio_pika"),
}


@cache
def brokers_without_library() -> tuple[Broker, ...]:
    """Return the brokers whose library was missing at the first call. This imports none."""
    return tuple(broker for broker, library in LIBRARIES.items() if not _is_installed(library))


def _is_installed(library: Library) -> bool:
    # Any folder with the module's name yields a namespace package, which has no origin.
    spec = find_spec(library.module)
    return spec is not None and spec.origin is not None


def describe_missing(broker: Broker) -> str:
    package = LIBRARIES[broker].package
    advice = "install sos-s3[queues] on every node, and restart each"
    return f"the library {package} is missing: {advice}"
