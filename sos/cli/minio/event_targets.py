"""The webhooks and queues that the ``MINIO_NOTIFY_*`` variables declare."""

import re
from collections.abc import Callable, Iterator
from typing import Final
from urllib.parse import quote, urlencode

from msgspec import Struct

from sos.admin.operations.webhooks import NewWebhook
from sos.base.text.text_input import split_list
from sos.catalog.schema.feed.webhooks import minio_webhook_name
from sos.cli.minio.resources import encoded_url
from sos.cli.minio_variables import Variables
from sos.config.minio_settings import ADDRESS_KEYS, Target, is_unset, parse_switch
from sos.config.model import DeclaredWebhook
from sos.net.queue_libraries import brokers_without_library, describe_missing
from sos.net.queue_urls import (
    Broker,
    SaslMechanism,
    broker_of,
    delivery_warning,
    parse_queue_url,
    queue_url,
)

_HOST: Final = re.compile(r"[\w.:\[\]-]+", re.ASCII)
_MECHANISMS: Final = {
    "plain": SaslMechanism.PLAIN,
    "sha256": SaslMechanism.SCRAM_SHA_256,
    "sha512": SaslMechanism.SCRAM_SHA_512,
}
_NO_CERTIFICATE: Final = "SOS sends no client certificate"
_NO_NKEY: Final = "SOS logs in only with a password or a token"
# With one of these keys, the broker would refuse SOS, or the consumers would get no events.
_UNSUPPORTED: Final = {
    "kafka": dict.fromkeys(("client_tls_cert", "client_tls_key"), _NO_CERTIFICATE),
    "nats": {
        **dict.fromkeys(("client_cert", "client_key"), _NO_CERTIFICATE),
        **dict.fromkeys(("user_credentials", "nkey_seed"), _NO_NKEY),
        "streaming": "SOS supports JetStream, but not NATS Streaming",
        "tls_handshake_first": "SOS starts TLS only after the server's greeting",
    },
}
_IN_FEED: Final = "undelivered events wait in the bucket's change feed"
_AUTHORITY: Final = "SOS always verifies the broker's certificate; name its CA in SSL_CERT_FILE"
_SINGLY: Final = "SOS sends each event on its own, without compression"
_PLAIN_EXCHANGE: Final = "SOS creates only plain exchanges; create this exchange yourself"
_AMQP_CONFIRMATIONS: Final = ("publisher_confirms", "publishing_confirms")
_QUEUE_KEYS: Final = dict.fromkeys(("queue_dir", "queue_limit"), _IN_FEED)
# Without these keys, the target still works.
_IGNORED: Final = {
    "kafka": {
        **_QUEUE_KEYS,
        **dict.fromkeys(("batch_size", "batch_commit_timeout"), _SINGLY),
        **dict.fromkeys(("compression_codec", "producer_compression_codec"), _SINGLY),
        **dict.fromkeys(("compression_level", "producer_compression_level"), _SINGLY),
        "tls_client_auth": _NO_CERTIFICATE,
        "tls_skip_verify": _AUTHORITY,
        "version": "SOS asks the broker for its version",
    },
    "nats": {**_QUEUE_KEYS, **dict.fromkeys(("tls_skip_verify", "cert_authority"), _AUTHORITY)},
    "amqp": {**_QUEUE_KEYS, **dict.fromkeys(("internal", "auto_deleted"), _PLAIN_EXCHANGE)},
}


class _Keys:
    """The variables of one target, named by their keys in `mc admin config`."""

    def __init__(self, variables: Variables, kind: str, target_id: str, suffix: str) -> None:
        self._variables = variables
        self.kind = kind
        self.name = minio_webhook_name(target_id, kind)
        self._suffix = suffix

    def variable(self, key: str) -> str:
        return Target(f"notify_{self.kind}").variable(key) + self._suffix

    def secret(self, key: str) -> str:
        return self._variables.take(self.variable(key))

    def text(self, key: str) -> str:
        return self.secret(key).strip("\"' \t\r\n")

    def required(self, key: str) -> str:
        """Raises: ValueError."""
        if not (text := self.text(key)):
            raise ValueError(f"it needs MINIO_{self.variable(key)}")
        return text

    def switch(self, key: str) -> bool | None:
        """Return None if the variable is unset. Raises: ValueError."""
        try:
            return parse_switch(self.text(key))
        except ValueError as error:
            raise ValueError(f"MINIO_{self.variable(key)}: {error}") from None

    def ignore(self, key: str, why: str) -> None:
        """Warn about a key without effect, unless it has MinIO's default."""
        if not is_unset(key, self.text(key)):
            self.drop(key, why)

    def drop(self, key: str, why: str) -> None:
        self._variables.ignore(self.variable(key), why)

    def discard(self, keys: tuple[str, ...]) -> None:
        self._variables.take(*map(self.variable, keys))


def _hosts(keys: _Keys, key: str) -> str:
    hosts = list(split_list(keys.required(key)))
    if not all(map(_HOST.fullmatch, hosts)):
        raise ValueError(f"MINIO_{keys.variable(key)}: expected HOST:PORT")
    return ",".join(hosts)


def _encode(text: str) -> str:
    return quote(text, safe="", errors="surrogateescape")


def _kafka_url(keys: _Keys) -> str:
    scheme = "kafka+tls" if keys.switch("tls") else "kafka"
    location = f"{_hosts(keys, 'brokers')}/{_encode(keys.required('topic'))}"
    if not keys.switch("sasl"):
        for key in ("sasl_username", "sasl_password", "sasl_mechanism"):
            keys.ignore(key, f"MINIO_{keys.variable('sasl')} is not on")
        return f"{scheme}://{location}"
    mechanism = _MECHANISMS.get(keys.text("sasl_mechanism").lower() or "plain")
    if mechanism is None:
        variable = keys.variable("sasl_mechanism")
        raise ValueError(f"MINIO_{variable}: expected {' or '.join(_MECHANISMS)}")
    login = f"{_encode(keys.secret('sasl_username'))}:{_encode(keys.secret('sasl_password'))}"
    return f"{scheme}://{login}@{location}?sasl={mechanism}"


def _nats_url(keys: _Keys) -> str:
    scheme = "nats+tls" if keys.switch("tls") else "nats"
    location = f"{_hosts(keys, 'address')}/{_encode(keys.required('subject'))}"
    user, password, token = map(_encode, map(keys.secret, ("username", "password", "token")))
    if token and (user or password):
        raise ValueError("a NATS target takes either a token, or a user and a password")
    credentials = f"{user}:{password}" if user or password else token
    query = "?jetstream=true" if keys.switch("jetstream") else ""
    return f"{scheme}://{credentials}{'@' if credentials else ''}{location}{query}"


def _amqp_url(keys: _Keys) -> str:
    server = keys.required("url")
    if broker_of(server) is not Broker.AMQP or "?" in server:
        expected = "amqp[s]://[USER:PASSWORD@]HOST[:PORT][/VHOST], without options"
        raise ValueError(f"MINIO_{keys.variable('url')}: expected {expected}")
    options = {key: keys.text(key) for key in ("exchange", "routing_key")}
    if exchange_type := keys.text("exchange_type"):
        options["exchange_type"] = exchange_type
        options["durable"] = "true" if keys.switch("durable") else "false"
    else:
        keys.ignore("durable", f"it needs MINIO_{keys.variable('exchange_type')}")
    # MinIO's default, 0, leaves the mode open. A persistent message survives the broker's restart.
    if (mode := keys.text("delivery_mode")) not in ("", "0"):
        options["delivery_mode"] = mode
    for key in _AMQP_CONFIRMATIONS:
        if keys.switch(key) is False:
            keys.drop(key, "SOS repeats an event until the broker confirms it")
    return f"{server}?{urlencode(options, quote_via=quote, errors='surrogateescape')}"


class _Kind(Struct, frozen=True):
    keys: tuple[str, ...]  # The supported keys, besides the address.
    url: Callable[[_Keys], str]


_QUEUES: Final = {
    "kafka": _Kind(
        ("topic", "tls", "sasl", "sasl_username", "sasl_password", "sasl_mechanism"), _kafka_url
    ),
    "nats": _Kind(("subject", "tls", "username", "password", "token", "jetstream"), _nats_url),
    "amqp": _Kind(
        (
            *("exchange", "routing_key", "exchange_type", "durable", "delivery_mode"),
            *("mandatory", *_AMQP_CONFIRMATIONS),
        ),
        _amqp_url,
    ),
}


def declared_targets(variables: Variables) -> tuple[DeclaredWebhook, ...]:
    """Return the enabled targets. The suffix of a target's variables is its id."""
    declared: dict[str, DeclaredWebhook] = {}
    for keys in _find_targets(variables):
        try:
            if target := _read_target(keys, variables):
                if target.name in declared:
                    raise ValueError("another target has the same name")
                declared[target.name] = target
                variables.warnings += _delivery_warnings(target, keys)
        except ValueError as error:
            # MinIO starts too. A typing error must not remove a webhook and its pending events.
            variables.invalid_webhooks.append(keys.name)
            why = f"{error}. The webhook {keys.name} is neither created nor changed"
            keys.drop("*", why)
        if queue := _QUEUES.get(keys.kind):
            unused = (*_UNSUPPORTED.get(keys.kind, ()), *_IGNORED[keys.kind], "comment")
            keys.discard((ADDRESS_KEYS[keys.kind], *queue.keys, *unused))
    return tuple(declared.values())


def _delivery_warnings(target: DeclaredWebhook, keys: _Keys) -> Iterator[str]:
    broker = broker_of(target.url)
    if broker is not None and broker in brokers_without_library():
        yield f"the events for the webhook {target.name} wait, because {describe_missing(broker)}"
    remedy = f"set MINIO_{keys.variable('jetstream')}=on"
    if warning := delivery_warning(target.url, jetstream=remedy):
        yield f"the webhook {target.name}: {warning}"


def _find_targets(variables: Variables) -> list[_Keys]:
    found = []
    for kind, address_key in ADDRESS_KEYS.items():
        pattern = re.compile(f"NOTIFY_{kind}_(?:ENABLE|{address_key})".upper() + "(_.+|)")
        suffixes = {match[1] for name in variables.unused if (match := pattern.fullmatch(name))}
        found += [_Keys(variables, kind, suffix[1:] or "_", suffix) for suffix in sorted(suffixes)]
    return found


def _read_target(keys: _Keys, variables: Variables) -> DeclaredWebhook | None:
    """Return the target if it is enabled. Raises: ValueError."""
    url = ""
    token = None
    if keys.kind == "webhook":
        url = encoded_url(keys.secret("endpoint"))
        token = keys.secret("auth_token").strip() or None
    is_enabled = parse_switch(keys.secret("enable"))
    if is_enabled is None:
        address = keys.variable(ADDRESS_KEYS[keys.kind])
        variables.drop(f"MINIO_{address} is ignored without MINIO_{keys.variable('enable')}=on")
    if not is_enabled:
        keys.discard(("client_cert", "client_key"))
        return None
    if keys.kind in _QUEUES:
        url = _queue_url(keys)
    elif broker_of(url):
        raise ValueError("the URL must start with http:// or https://")
    webhook = NewWebhook(name=keys.name, url=url, auth_token=token)
    webhook.check()
    is_mandatory = keys.kind == "amqp" and bool(keys.switch("mandatory"))
    return DeclaredWebhook(
        name=keys.name, origin=webhook.origin, url=url, token=token, is_mandatory=is_mandatory
    )


def _queue_url(keys: _Keys) -> str:
    """Raises: ValueError."""
    for key, why in _UNSUPPORTED.get(keys.kind, {}).items():
        if not is_unset(key, keys.text(key)):
            raise ValueError(f"MINIO_{keys.variable(key)} is set, but {why}")
    url = queue_url(parse_queue_url(_QUEUES[keys.kind].url(keys)))
    for key, why in _IGNORED[keys.kind].items():
        keys.ignore(key, why)
    return url
