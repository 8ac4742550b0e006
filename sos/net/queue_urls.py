"""The URLs of Kafka topics, NATS subjects and AMQP exchanges that receive events. Pure.

    kafka[+tls]://[USER:PASSWORD@]HOST[:PORT][,HOST[:PORT]...]/TOPIC[?sasl=MECHANISM]
    nats[+tls]://[USER:PASSWORD@ | TOKEN@]HOST[:PORT]/SUBJECT[?jetstream=true]
    amqp[s]://[USER:PASSWORD@]HOST[:PORT][/VHOST]?exchange=NAME&routing_key=KEY[&...]

The records validate themselves, so each has a URL that parses to an equal record. No error message
quotes the input, because a mistyped URL can have its password in any part.
"""

import re
from copy import replace
from enum import StrEnum
from typing import Final, assert_never
from urllib.parse import quote, unquote

from msgspec import Struct

from sos.base.text.redaction import repr_without
from sos.net.address import Address, parse_address

_TOPIC: Final = re.compile(r"(?!\.\.?\Z)[A-Za-z0-9._-]{1,249}")
_SUBJECT: Final = re.compile(r"[^\x00-\x20\x7f.*>]+(\.[^\x00-\x20\x7f.*>]+)*")
_EXCHANGE: Final = re.compile(r"[A-Za-z0-9_.:@#,/+ -]{0,127}")
_EXCHANGE_TYPE: Final = re.compile(r"direct|fanout|topic|headers|x-[a-z0-9-]{1,64}")
_CONTROL_CHARACTER: Final = re.compile(r"[\x00-\x1f\x7f]")
_BAD_ESCAPE: Final = re.compile(r"%(?![0-9A-Fa-f]{2})")
_SHORT_STRING_BYTES_MAX: Final = 255  # AMQP 0-9-1, section 4.2.5.3
_VHOST_BYTES_MAX: Final = 127


class Broker(StrEnum):
    """A kind of message broker. The value is the scheme of its URLs without TLS."""

    KAFKA = "kafka"
    NATS = "nats"
    AMQP = "amqp"


class SaslMechanism(StrEnum):
    PLAIN = "plain"
    SCRAM_SHA_256 = "scram-sha-256"
    SCRAM_SHA_512 = "scram-sha-512"


# The broker, whether TLS is used, and the default port.
_SCHEMES: Final = {
    "kafka": (Broker.KAFKA, False, 9092),
    "kafka+tls": (Broker.KAFKA, True, 9093),
    "nats": (Broker.NATS, False, 4222),
    "nats+tls": (Broker.NATS, True, 4222),
    "amqp": (Broker.AMQP, False, 5672),
    "amqps": (Broker.AMQP, True, 5671),
}
QUEUE_SCHEMES: Final = tuple(_SCHEMES)
_OPTIONS: Final = {
    Broker.KAFKA: ("sasl",),
    Broker.NATS: ("jetstream",),
    Broker.AMQP: ("exchange", "routing_key", "exchange_type", "durable", "delivery_mode"),
}


class Login(Struct, frozen=True, kw_only=True):
    """A user and a password. Raises: ValueError."""

    user: str
    password: str

    __repr__ = repr_without("user", "password")

    def __post_init__(self) -> None:
        if not self.user or not self.password:
            raise ValueError("a login needs both a user and a password: USER:PASSWORD@HOST")
        if _CONTROL_CHARACTER.search(self.user + self.password):
            raise ValueError("the user or the password has a control character")


class KafkaTopic(Struct, frozen=True, kw_only=True):
    """A topic, and the brokers that are asked for its leaders. Raises: ValueError."""

    brokers: tuple[Address, ...]
    topic: str
    uses_tls: bool = False
    login: Login | None = None
    sasl: SaslMechanism = SaslMechanism.PLAIN  # How ``login`` is sent.

    def __post_init__(self) -> None:
        if not self.brokers:
            raise ValueError("a Kafka target needs a broker")
        if not _TOPIC.fullmatch(self.topic):
            raise ValueError(
                "a Kafka target needs a topic of 1 to 249 of A-Z, a-z, 0-9, . _ -, "
                "as in kafka://HOST:9092/TOPIC"
            )
        if self.login is None and self.sasl is not SaslMechanism.PLAIN:
            raise ValueError("sasl needs a user and a password")


class NatsSubject(Struct, frozen=True, kw_only=True):
    """A subject on a server. Only JetStream confirms a message. Raises: ValueError."""

    server: Address
    subject: str
    uses_tls: bool = False
    login: Login | None = None
    token: str | None = None
    uses_jetstream: bool = False

    __repr__ = repr_without("token")

    def __post_init__(self) -> None:
        if not _SUBJECT.fullmatch(self.subject):
            raise ValueError(
                "a NATS target needs a subject without blanks, wildcards or empty parts, "
                "as in nats://HOST:4222/SUBJECT"
            )
        if self.token is not None and self.login is not None:
            raise ValueError("a NATS target takes either a token, or a user and a password")
        if self.token is not None and (not self.token or _CONTROL_CHARACTER.search(self.token)):
            raise ValueError("the token is empty or has a control character")


class AmqpExchange(Struct, frozen=True, kw_only=True):
    """An exchange and a routing key. The exchange "" is the default one. Raises: ValueError."""

    server: Address
    vhost: str = "/"
    uses_tls: bool = False
    login: Login | None = None  # None selects RabbitMQ's user "guest".
    exchange: str = ""
    routing_key: str = ""
    exchange_type: str | None = None  # If it is set, SOS creates the exchange when it is missing.
    is_durable: bool = True  # Applies to the exchange that SOS creates.
    is_persistent: bool = True  # Delivery mode 2, and otherwise 1.

    def __post_init__(self) -> None:
        if not 0 < len(self.vhost.encode()) <= _VHOST_BYTES_MAX:
            raise ValueError(f"a virtual host has 1 to {_VHOST_BYTES_MAX} bytes")
        if not self.exchange and not self.routing_key:
            raise ValueError(
                "an AMQP target needs an exchange, a routing key or both, "
                "as in amqp://HOST:5672/VHOST?exchange=NAME&routing_key=KEY"
            )
        if not _EXCHANGE.fullmatch(self.exchange):
            raise ValueError("an exchange's name has up to 127 letters, digits and _.:@#,/+-")
        if len(self.routing_key.encode()) > _SHORT_STRING_BYTES_MAX:
            raise ValueError(f"a routing key has at most {_SHORT_STRING_BYTES_MAX} bytes")
        if _CONTROL_CHARACTER.search(self.vhost + self.routing_key):
            raise ValueError("the virtual host or the routing key has a control character")
        if self.exchange_type is None:
            if not self.is_durable:
                raise ValueError("durable needs exchange_type, with which SOS creates the exchange")
        elif not self.exchange:
            raise ValueError("exchange_type needs an exchange")
        elif not _EXCHANGE_TYPE.fullmatch(self.exchange_type):
            raise ValueError("exchange_type is direct, fanout, topic, headers or a plugin's x-NAME")


Queue = KafkaTopic | NatsSubject | AmqpExchange


def broker_of(url: str) -> Broker | None:
    """Return the kind of broker that a URL or an origin names, or None for another scheme."""
    scheme, separator, _ = url.partition("://")
    known = _SCHEMES.get(scheme.lower()) if separator else None
    return None if known is None else known[0]


def parse_queue_url(url: str) -> Queue:
    """Parse the URL of a queue. Raises: ValueError."""
    if broker_of(url) is None:
        raise ValueError(f"the URL of a queue starts with one of {'://, '.join(_SCHEMES)}://")
    scheme, _, rest = url.partition("://")
    broker, uses_tls, port = _SCHEMES[scheme.lower()]
    rest, _, query = rest.partition("?")
    authority, _, path = rest.partition("/")
    if "@" in path + query or "#" in url:
        raise ValueError("the URL has a #, or an @ after a / or ?: encode them, as in %2F for /")
    credentials, at_sign, hosts = authority.rpartition("@")
    servers = tuple(_server(host, port) for host in hosts.split(","))
    if len(servers) > 1 and broker is not Broker.KAFKA:
        raise ValueError("only a Kafka target takes several hosts")
    options = _options(query, broker)
    is_token = broker is Broker.NATS and bool(at_sign) and ":" not in credentials
    user, _, password = credentials.partition(":")
    login = None
    if at_sign and not is_token:
        login = Login(user=_decode(user), password=_decode(password))
    match broker:
        case Broker.KAFKA:
            return _kafka_topic(servers, _decode(path), options, uses_tls=uses_tls, login=login)
        case Broker.NATS:
            return NatsSubject(
                server=servers[0],
                subject=_decode(path),
                uses_tls=uses_tls,
                login=login,
                token=_decode(credentials) if is_token else None,
                uses_jetstream=_choice(options, "jetstream", ("false", "true")) == "true",
            )
        case Broker.AMQP:
            if "durable" in options and "exchange_type" not in options:
                raise ValueError("durable needs exchange_type, with which SOS creates the exchange")
            return AmqpExchange(
                server=servers[0],
                vhost=_decode(path) or "/",
                uses_tls=uses_tls,
                login=login,
                exchange=options.get("exchange", ""),
                routing_key=options.get("routing_key", ""),
                exchange_type=options.get("exchange_type"),
                is_durable=_choice(options, "durable", ("true", "false")) == "true",
                is_persistent=_choice(options, "delivery_mode", ("2", "1")) == "2",
            )
        case _:
            assert_never(broker)


def _kafka_topic(
    brokers: tuple[Address, ...],
    topic: str,
    options: dict[str, str],
    *,
    uses_tls: bool,
    login: Login | None,
) -> KafkaTopic:
    if "sasl" in options and login is None:
        raise ValueError("sasl needs a user and a password")
    sasl = SaslMechanism(_choice(options, "sasl", tuple(SaslMechanism)))
    return KafkaTopic(brokers=brokers, topic=topic, uses_tls=uses_tls, login=login, sasl=sasl)


def _server(text: str, default_port: int) -> Address:
    has_port = ":" in text and not text.endswith("]")
    try:
        return parse_address(text if has_port else f"{text}:{default_port}")
    except ValueError:
        raise ValueError(
            "the URL needs a valid host, and a port from 1 to 65535 if it has one"
        ) from None


def _options(query: str, broker: Broker) -> dict[str, str]:
    options: dict[str, str] = {}
    if not query:
        return options
    for pair in query.split("&"):
        name, equals_sign, text = pair.partition("=")
        if name not in _OPTIONS[broker] or not equals_sign:
            known = ", ".join(f"{option}=" for option in _OPTIONS[broker])
            raise ValueError(f"the URL has an unknown option: {broker}:// takes {known}")
        if name in options:
            raise ValueError(f"the URL has the option {name} twice")
        options[name] = _decode(text)
    return options


def _choice(options: dict[str, str], name: str, choices: tuple[str, ...]) -> str:
    """Return the value of an option, whose default is the first choice."""
    if (chosen := options.get(name, choices[0]).lower()) not in choices:
        raise ValueError(f"{name} is {' or '.join(choices)}")
    return chosen


def _decode(text: str) -> str:
    if _BAD_ESCAPE.search(text):
        raise ValueError("the URL has a % that starts no escape: write %25")
    try:
        return unquote(text, errors="strict")
    except UnicodeDecodeError:
        raise ValueError("the escapes in the URL are not UTF-8") from None


def queue_url(queue: Queue) -> str:
    """Return the URL, with its credentials. Options that have their default are left out."""
    credentials = ""
    if queue.login is not None:
        credentials = f"{_encode(queue.login.user)}:{_encode(queue.login.password)}@"
    options: dict[str, str | None]
    match queue:
        case KafkaTopic():
            scheme = "kafka+tls" if queue.uses_tls else "kafka"
            location = f"{','.join(map(str, queue.brokers))}/{queue.topic}"
            options = {"sasl": None if queue.sasl is SaslMechanism.PLAIN else queue.sasl}
        case NatsSubject():
            scheme = "nats+tls" if queue.uses_tls else "nats"
            location = f"{queue.server}/{_encode(queue.subject)}"
            options = {"jetstream": "true" if queue.uses_jetstream else None}
            if queue.token is not None:
                credentials = f"{_encode(queue.token)}@"
        case AmqpExchange():
            scheme = "amqps" if queue.uses_tls else "amqp"
            location = str(queue.server) + (
                "" if queue.vhost == "/" else f"/{_encode(queue.vhost)}"
            )
            options = {
                "exchange": queue.exchange,
                "routing_key": queue.routing_key,
                "exchange_type": queue.exchange_type,
                "durable": None if queue.is_durable else "false",
                "delivery_mode": None if queue.is_persistent else "1",
            }
        case _:
            assert_never(queue)
    query = "&".join(f"{name}={_encode(text)}" for name, text in options.items() if text)
    return f"{scheme}://{credentials}{location}" + (f"?{query}" if query else "")


def public_url(queue: Queue) -> str:
    """Return the URL without its credentials, which may be shown and logged. It still parses."""
    match queue:
        case KafkaTopic():
            return queue_url(replace(queue, login=None, sasl=SaslMechanism.PLAIN))
        case NatsSubject():
            return queue_url(replace(queue, login=None, token=None))
        case AmqpExchange():
            return queue_url(replace(queue, login=None))
        case _:
            assert_never(queue)


def delivery_warning(url: str, *, jetstream: str = "add ?jetstream=true") -> str | None:
    """Say how a webhook with this valid URL can lose events that count as delivered, if it can."""
    match None if broker_of(url) is None else parse_queue_url(url):
        case NatsSubject(uses_jetstream=False):
            return (
                "NATS without JetStream gives no confirmation, so an event is lost if no "
                f"subscriber is connected. For a subject of a stream, {jetstream}."
            )
        case AmqpExchange(is_persistent=False):
            return "With delivery_mode=1, a restart of the broker loses the events in its queues."
        case _:
            return None


def _encode(text: str) -> str:
    return quote(text, safe="")
