"""Publishes to a Kafka topic with aiokafka."""

import asyncio
from collections.abc import Iterable
from typing import Any, Final

from aiokafka import AIOKafkaProducer, errors
from aiokafka.conn import create_conn

from sos.net.address import Address
from sos.net.connection_errors import connection_cause
from sos.net.queue_urls import KafkaTopic
from sos.workers.webhooks.attempts import ATTEMPT_S_MAX, Message
from sos.workers.webhooks.queues.publisher import WRONG_LOGIN, PublishFailed, tls_context

# These limits leave time within one attempt to find the cause of a failure.
_LOGIN_S_MAX: Final = 6.0
_TOPIC_S_MAX: Final = 3.0  # A broker that creates topics on demand needs a moment.
_NO_TOPIC: Final = "the Kafka topic does not exist: create it"
_REASONS: Final = {
    errors.SaslAuthenticationFailed: WRONG_LOGIN,
    errors.IllegalSaslStateError: "the broker takes no login on this port",
    errors.UnsupportedSaslMechanismError: "the broker does not offer this login: change sasl=",
    errors.UnknownTopicOrPartitionError: _NO_TOPIC,
    errors.TopicAuthorizationFailedError: "the user may not write to the Kafka topic",
    errors.MessageSizeTooLargeError: "the event exceeds the topic's max.message.bytes",
    errors.KafkaConnectionError: "the broker closed the connection: it is stopping, or this port "
    "needs TLS or a login",
}


class KafkaPublisher:
    """A producer that waits for all in-sync replicas."""

    is_lost = False  # aiokafka replaces its idle connections.

    def __init__(self, topic: KafkaTopic) -> None:
        self._topic = topic
        self._producer: AIOKafkaProducer | None = None
        transport = "SSL" if topic.uses_tls else "PLAINTEXT"
        self._options: dict[str, Any] = {
            "client_id": "sos",
            "request_timeout_ms": int(ATTEMPT_S_MAX * 1000),
            "security_protocol": transport,
            "ssl_context": tls_context() if topic.uses_tls else None,
        }
        if topic.login is not None:
            self._options |= {
                "security_protocol": f"SASL_{transport}",
                "sasl_mechanism": topic.sasl.upper(),
                "sasl_plain_username": topic.login.user,
                "sasl_plain_password": topic.login.password,
            }

    async def connect(self) -> None:
        broker = await self._first_to_accept(self._topic.brokers)
        producer = AIOKafkaProducer(bootstrap_servers=str(broker), acks="all", **self._options)
        self._producer = producer
        try:
            await producer.start()
            async with asyncio.timeout(_TOPIC_S_MAX):
                await producer.partitions_for(self._topic.topic)
        except TimeoutError:
            await self._check_advertised(producer)
            # Only a fresh answer distinguishes a missing topic from a slow broker.
            if not await producer.client.force_metadata_update():
                raise ConnectionError from None
            if producer.client.cluster.partitions_for_topic(self._topic.topic) is None:
                raise PublishFailed(_NO_TOPIC) from None
        except errors.KafkaError as error:
            raise _failed(error) from error

    async def publish(self, message: Message, headers: dict[str, str]) -> None:
        assert self._producer is not None
        # The key selects the partition, so the events of one object stay in order. A compacted
        # topic rejects a message without a key, so a test event has its id as the key.
        key = f"{message.bucket}/{message.key}" if message.bucket else message.message_id
        try:
            await self._producer.send_and_wait(
                self._topic.topic,
                message.body,
                key=key.encode(),
                headers=[(name, text.encode()) for name, text in headers.items()],
            )
        except errors.KafkaError as error:
            raise _failed(error) from error

    async def close(self) -> None:
        if self._producer is not None:
            # ``stop`` alone would first wait for unconfirmed messages, and send them again.
            await self._producer.client.close()
            await self._producer.stop()

    async def _check_advertised(self, producer: AIOKafkaProducer) -> None:
        """Raise PublishFailed if no broker is reachable at the address that Kafka reports."""
        brokers = producer.client.cluster.brokers()
        advertised = [Address(host=broker.host, port=broker.port) for broker in brokers]
        try:
            await self._first_to_accept(advertised)
        except PublishFailed as error:
            raise PublishFailed(f"at Kafka's advertised.listeners, {error}") from error

    async def _first_to_accept(self, brokers: Iterable[Address]) -> Address:
        """Log in at all brokers at once, and return the first that accepts. Raises: PublishFailed.

        The producer would try them in turn, and would only log why each one failed.
        """
        logins = [asyncio.create_task(self._log_in(broker)) for broker in brokers]
        failures: list[Exception] = []
        try:
            for login in asyncio.as_completed(logins):
                try:
                    return await login
                except (OSError, errors.KafkaError) as error:
                    failures.append(error)
        finally:
            for task in logins:
                task.cancel()
        # A broker's refusal says more than another broker's silence.
        failure = min(failures, key=lambda error: isinstance(error, OSError), default=OSError())
        if isinstance(failure, OSError):
            raise PublishFailed(connection_cause(failure, _LOGIN_S_MAX)) from failure
        raise _failed(failure) from failure

    async def _log_in(self, broker: Address) -> Address:
        async with asyncio.timeout(_LOGIN_S_MAX):
            connection = await create_conn(broker.host, broker.port, **self._options)
        connection.close()
        return broker


def _failed(error: Exception) -> PublishFailed:
    return PublishFailed(_REASONS.get(type(error), f"Kafka reports {type(error).__name__}"))
