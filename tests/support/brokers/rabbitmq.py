"""Debian's RabbitMQ, run from its unpacked packages without its start scripts."""

import subprocess
from contextlib import asynccontextmanager

import aio_pika

from tests.support.brokers.broker import USER, Broker, Message, installed, run
from tests.support.cluster.nodes import free_ports

_PROPERTIES = ("content_type", "content_encoding", "delivery_mode", "message_id", "type", "app_id")


class RabbitMq(Broker):
    """Without a password, the login is RabbitMQ's default: guest, guest."""

    ready_line = "Server startup complete"

    def __init__(self, directory, **options):
        super().__init__(directory, **options)
        self.login = (USER, self.password) if self.password else ("guest", "guest")
        self._epmd_port, self._distribution_port = free_ports(2)
        self._consumed = {}
        self._environment = {}

    def create_exchange(self, name, *, kind="direct", is_durable=True):
        async def create():
            async with self._channel() as channel:
                await channel.declare_exchange(name, kind, durable=is_durable)

        run(create())

    def has_exchange(self, name):
        async def find():
            async with self._channel() as channel:
                await channel.get_exchange(name)

        try:
            run(find())
        except aio_pika.exceptions.ChannelNotFoundEntity:
            return False
        return True

    def create_queue(self, name, *, exchange=None, routing_key="", arguments=None):
        """Create a durable queue, and bind it to ``exchange``, which must exist."""

        async def create():
            async with self._channel() as channel:
                queue = await channel.declare_queue(name, durable=True)
                if exchange is not None:
                    await queue.bind(exchange, routing_key, arguments=arguments)

        run(create())

    def messages(self, queue):
        """Consume the queue, and return every message that it has ever given, oldest first."""
        consumed = self._consumed.setdefault(queue, [])

        async def read():
            async with self._channel() as channel:
                source = await channel.get_queue(queue)
                while found := await source.get(no_ack=True, fail=False, timeout=30):
                    message = Message(
                        body=found.body,
                        key=found.routing_key,
                        headers=dict(found.headers),
                        properties={name: getattr(found, name) for name in _PROPERTIES},
                    )
                    consumed.append(message)

        run(read())
        return list(consumed)

    def set_memory_alarm(self, *, is_on):
        """Raise or clear the alarm during which RabbitMQ stops reading from publishers."""
        fraction = 0.0 if is_on else 0.4
        self._call(f"vm_memory_monitor, set_vm_memory_high_watermark, [{fraction}]")

    def blocked_connections(self):
        return self._call("rabbit_networking, connection_info_all, [[state]]").count("blocked")

    def _call(self, function):
        """Call "MODULE, FUNCTION, [ARGUMENTS]" in the broker, as rabbitmqctl does."""
        command = f'io:format("~p", [rpc:call(rabbit@localhost, {function})]), halt().'
        flags = ("+S", "1", "-noinput", "-dist_listen", "false", "-sname", "control@localhost")
        result = subprocess.run(
            [f"{self._environment['BINDIR']}/erlexec", *flags, "-eval", command],
            cwd=self.directory,
            env={"HOME": str(self.directory), **self._environment},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        assert "badrpc" not in result, result
        return result

    @asynccontextmanager
    async def _channel(self):
        connection = await aio_pika.connect(
            host="127.0.0.1",
            port=self.port,
            login=self.login[0],
            password=self.login[1],
            ssl=self.has_tls,
            ssl_context=self._client_tls(),
        )
        async with connection:
            yield await connection.channel()

    def _launch(self):
        libraries = installed("rabbitmq") / "usr" / "lib"
        (programs,) = libraries.glob("erlang/erts-*/bin")
        (plugins,) = libraries.glob("rabbitmq/lib/*/plugins")
        lines = [f"{name} = {value}\n" for name, value in self._settings().items()]
        (self.directory / "rabbitmq.conf").write_text("".join(lines))
        environment = {
            "LANG": "C.UTF-8",
            "ROOTDIR": libraries / "erlang",
            "BINDIR": programs,
            "EMU": "beam",
            "PROGNAME": "erl",
            "ERL_LIBS": plugins,
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": self._epmd_port,
            # Every Erlang process that RabbitMQ starts gets these flags too.
            "ERL_AFLAGS": "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
            "RABBITMQ_NODENAME": "rabbit@localhost",
            "RABBITMQ_DIST_PORT": self._distribution_port,
            "RABBITMQ_CONF_ENV_FILE": self.directory / "absent.conf",
            "RABBITMQ_CONFIG_FILE": self.directory / "rabbitmq.conf",
            "RABBITMQ_ADVANCED_CONFIG_FILE": self.directory / "absent.config",
            "RABBITMQ_ENABLED_PLUGINS_FILE": self.directory / "enabled_plugins",
            "RABBITMQ_PLUGINS_DIR": plugins,
            "RABBITMQ_MNESIA_BASE": self.directory / "data",
            "RABBITMQ_LOG_BASE": self.directory,
            "RABBITMQ_LOGS": "-",
        }
        self._environment = {name: str(value) for name, value in environment.items()}
        self._spawn([programs / "epmd"], self._environment)
        no_busy_waiting = ("+S", "1", "+sbwt", "none", "+sbwtdcpu", "none", "+sbwtdio", "none")
        boot = ("-noinput", "-boot", "start_sasl", "-s", "rabbit", "boot")
        self._spawn([programs / "erlexec", *no_busy_waiting, *boot], self._environment)

    def _settings(self):
        settings = {
            "default_user": self.login[0],
            "default_pass": self.login[1],
            "distribution.listener.interface": "127.0.0.1",
        }
        if not self.has_tls:
            return settings | {"listeners.tcp.1": self.address}
        return settings | {
            "listeners.tcp": "none",
            "listeners.ssl.1": self.address,
            "ssl_options.certfile": self.certificate,
            "ssl_options.keyfile": self.key,
        }
