"""Publishes to an AMQP 0-9-1 exchange, such as RabbitMQ's, with aio-pika."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final
from urllib.parse import quote

import aio_pika
from aio_pika.abc import AbstractChannel, AbstractConnection, AbstractExchange
from aiormq import exceptions
from yarl import URL

from sos.net.queue_urls import AmqpExchange
from sos.workers.webhooks.attempts import Message
from sos.workers.webhooks.queues.publisher import (
    WRONG_LOGIN,
    BrokerBlocked,
    PublishFailed,
    Unroutable,
    tls_context,
)

_EXPLAINED_BY_REASON: Final = (exceptions.AMQPError, ConnectionResetError, BrokenPipeError)
_BLOCK_CHECK_PERIOD_S: Final = 1.0


class AmqpPublisher:
    """A channel with publisher confirms. A message that reaches no queue is a failure."""

    def __init__(self, target: AmqpExchange) -> None:
        self._target = target
        self._connection: AbstractConnection | None = None
        self._channel: AbstractChannel | None = None
        self._exchange: AbstractExchange | None = None

    @property
    def is_lost(self) -> bool:
        return self._channel is not None and self._channel.is_closed

    async def connect(self) -> None:
        target = self._target
        scheme = "amqps" if target.uses_tls else "amqp"
        url = URL(f"{scheme}://{target.server}/{quote(target.vhost, safe='')}", encoded=True)
        if target.login is not None:
            url = url.with_user(target.login.user).with_password(target.login.password)
        with _explained():
            self._connection = await aio_pika.connect(
                url, ssl_context=tls_context() if target.uses_tls else None
            )
            self._channel, self._exchange = await self._find_exchange(self._connection)

    async def publish(self, message: Message, headers: dict[str, str]) -> None:
        assert self._exchange is not None
        modes = aio_pika.DeliveryMode
        if message.minio_event_name:  # A headers exchange routes MinIO's events by these.
            headers = headers | {
                "minio-bucket": message.bucket,
                "minio-event": message.minio_event_name,
            }
        amqp_message = aio_pika.Message(
            message.body,
            headers=dict(headers),
            content_type="application/json",
            message_id=message.message_id,
            delivery_mode=modes.PERSISTENT if self._target.is_persistent else modes.NOT_PERSISTENT,
        )
        # The broker would deliver every repeat that it finds in the socket after its alarm.
        await self._check_unblocked()
        confirmation = asyncio.create_task(
            self._exchange.publish(amqp_message, self._target.routing_key, mandatory=True)
        )
        try:
            while not (await asyncio.wait([confirmation], timeout=_BLOCK_CHECK_PERIOD_S))[0]:
                await self._check_unblocked()
        finally:
            confirmation.cancel()
        with _explained():
            await confirmation

    async def close(self) -> None:
        if self._connection is not None:
            await self._connection.close()

    async def _check_unblocked(self) -> None:
        """Raise BrokerBlocked between the broker's Connection.Blocked and Connection.Unblocked."""
        assert self._connection is not None
        if (transport := self._connection.transport) is None or self.is_lost:
            return
        try:
            async with asyncio.timeout(0):  # The library has no property for this state.
                await transport.ready()
        except TimeoutError:
            raise BrokerBlocked(
                "the broker blocks publishers: clear its memory or disk alarm"
            ) from None

    async def _find_exchange(
        self, connection: AbstractConnection
    ) -> tuple[AbstractChannel, AbstractExchange]:
        """Return the exchange. An existing one is not declared, which would need more rights."""
        target = self._target
        channel = await _open_channel(connection)
        if not target.exchange:
            return channel, channel.default_exchange
        try:
            return channel, await channel.get_exchange(target.exchange)
        except exceptions.ChannelNotFoundEntity:
            if target.exchange_type is None:
                raise
        channel = await _open_channel(connection)  # The broker has closed the first one.
        return channel, await channel.declare_exchange(
            target.exchange, target.exchange_type, durable=target.is_durable
        )


async def _open_channel(connection: AbstractConnection) -> AbstractChannel:
    return await connection.channel(publisher_confirms=True, on_return_raises=True)


@contextmanager
def _explained() -> Iterator[None]:
    """Turn the library's errors into PublishFailed, Unroutable or the OSError behind them."""
    try:
        yield
    except exceptions.PublishError as error:
        raise Unroutable("no queue receives the routing key: bind one to the exchange") from error
    except (exceptions.AMQPError, exceptions.ChannelInvalidStateError) as error:
        cause = error.__cause__
        if isinstance(cause, OSError) and not isinstance(cause, _EXPLAINED_BY_REASON):
            raise cause from None
        raise PublishFailed(_reason(error)) from error


def _reason(error: Exception) -> str:
    match error:
        case exceptions.ProbableAuthenticationError() | exceptions.AuthenticationError():
            return WRONG_LOGIN
        # The library has no other sign of a broker that answers Connection.Open with a Close.
        case exceptions.InvalidFrameError() if "Connection.OpenOk" in str(error):
            return "the virtual host does not exist, or the user may not use it"
        case exceptions.ChannelNotFoundEntity():
            return "the exchange does not exist: create it, or add exchange_type= to the URL"
        case exceptions.ChannelAccessRefused():
            return "the user may not create the exchange or write to it"
        case exceptions.DeliveryError():
            return "a queue rejected the event: it may be full"
        case exceptions.ConnectionCommandInvalid():
            return "the broker does not know the exchange_type"
        case exceptions.IncompatibleProtocolError() | exceptions.ProtocolSyntaxError():
            return "the port needs TLS, or does not serve AMQP 0-9-1"
        case exceptions.AMQPConnectionError() | exceptions.ChannelInvalidStateError():
            return "the broker closed the connection: it is stopping, or this port needs TLS"
        case _:
            return f"the broker reports {type(error).__name__}"
