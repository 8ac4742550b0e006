"""Operations that register the targets of event notifications."""

import re
from typing import Annotated, Final
from urllib.parse import urlsplit

from msgspec import Meta, Struct

from sos.admin.operations.codes import Code
from sos.admin.operations.declaration import Audit, NoArguments, Operation
from sos.admin.operations.resources import PUT_NOTIFICATION, Lookup, OnBuckets
from sos.base.names.admin_actions import Admin
from sos.base.text.base64_text import decode_base64
from sos.net.queue_urls import QUEUE_SCHEMES, broker_of, parse_queue_url, public_url
from sos.shared.events import SECRET_PREFIX, WEBHOOK_NAME

_HTTP_PREFIXES: Final = ("http://", "https://")
_URL_CHARS_MAX: Final = 2048
_URL_CHARACTERS: Final = re.compile(r"[!-\[\]-~]+")  # printable ASCII without a backslash
_HOST: Final = re.compile(r"(?:[\w-]{1,63}\.)*[\w-]{1,63}\.?|[0-9a-f.]*:[0-9a-f:.]+")
_TOKEN_CHARS_MAX: Final = 4096
_TOKEN: Final = re.compile(r"[!-~]+( [!-~]+)?")
_KEY_BYTES_MIN: Final = 24  # The limits are those of Standard Webhooks.
_KEY_BYTES_MAX: Final = 64

_Name = Annotated[
    str, Meta(description="Required: 1 to 64 letters, digits, dots, underscores or hyphens.")
]
_Sealed = Annotated[
    str | None, Meta(description="[Replaces](#signing-a-request) the field without `sealed_`.")
]


class NewWebhook(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name = ""
    url: Annotated[
        str, Meta(description="Required: an http or https URL, or the URL of a queue.")
    ] = ""
    secret: Annotated[
        str | None,
        Meta(description="`whsec_` and the base64 of 24 to 64 bytes. SOS generates one if null."),
    ] = None
    replace: Annotated[bool, Meta(description="Replace a webhook that has this name.")] = False
    auth_token: Annotated[
        str | None, Meta(description="A bearer token, or a scheme and its credentials.")
    ] = None
    keep_secret: Annotated[
        bool, Meta(description="Keep a replaced webhook's secret if `secret` is null.")
    ] = False
    sealed_url: _Sealed = None  # A URL may have a password, or a token in its path.
    sealed_secret: _Sealed = None
    sealed_auth_token: _Sealed = None

    def check(self) -> None:
        _check_name(self.name)
        if self.secret is not None:
            _check_secret(self.secret)
        webhook_origin(self.url)
        if self.auth_token is not None:
            _check_token(self.auth_token, self.url)

    @property
    def origin(self) -> str:
        return webhook_origin(self.url)


class WebhookRemoval(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name = ""
    force: Annotated[bool, Meta(description="Remove it although buckets use it.")] = False

    def check(self) -> None:
        _check_name(self.name)


class ExistingWebhook(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name = ""

    def check(self) -> None:
        _check_name(self.name)


def _check_name(name: str) -> None:
    if not WEBHOOK_NAME.fullmatch(name):
        raise ValueError(
            "a webhook's name has 1 to 64 of A-Z, a-z, 0-9, . _ - and does not start with . or -"
        )


def _check_secret(secret: str) -> None:
    try:
        key = decode_base64(secret.removeprefix(SECRET_PREFIX))
    except ValueError:
        key = b""
    if not secret.startswith(SECRET_PREFIX) or not _KEY_BYTES_MIN <= len(key) <= _KEY_BYTES_MAX:
        raise ValueError(
            f"a signing secret is {SECRET_PREFIX} and the base64 of {_KEY_BYTES_MIN} to "
            f'{_KEY_BYTES_MAX} bytes: `echo "{SECRET_PREFIX}$(openssl rand -base64 32)"` makes one'
        )


def _check_token(token: str, url: str) -> None:
    if broker_of(url) is not None:
        raise ValueError("a queue takes no bearer token: put its credentials in the URL")
    if len(token) > _TOKEN_CHARS_MAX or not _TOKEN.fullmatch(token):
        raise ValueError(
            f"a token is TOKEN or SCHEME TOKEN, in 1 to {_TOKEN_CHARS_MAX} visible ASCII characters"
        )
    if "@" in urlsplit(url).netloc:
        raise ValueError("give either a token or a user in the URL: both set Authorization")


def webhook_origin(url: str) -> str:
    """Validate a webhook's URL, and return the part that may be shown. Raises: ValueError."""
    if broker_of(url) is not None:
        _check_text(url)
        return public_url(parse_queue_url(url))
    if not url.lower().startswith(_HTTP_PREFIXES):
        schemes = ", ".join(f"{scheme}://" for scheme in QUEUE_SCHEMES)
        raise ValueError(f"the URL must start with http:// or https://, or for a queue {schemes}")
    return origin_of(url)


def _check_text(url: str) -> None:
    if len(url) > _URL_CHARS_MAX:
        raise ValueError(f"the URL is longer than {_URL_CHARS_MAX} characters")
    if not _URL_CHARACTERS.fullmatch(url) or "#" in url:
        raise ValueError("the URL has a blank, a #, a backslash or non-ASCII text: encode it")


def origin_of(url: str) -> str:
    """Validate an HTTP URL, and return its scheme, host and port. Raises: ValueError."""
    if not url.lower().startswith(_HTTP_PREFIXES):
        raise ValueError("the URL must start with http:// or https://")
    _check_text(url)
    try:
        parts = urlsplit(url)
        is_valid = parts.port != 0 and _HOST.fullmatch(parts.hostname or "") is not None
    except ValueError:
        is_valid = False
    if not is_valid:
        raise ValueError("the URL needs a valid host, and a port from 1 to 65535 if it has one")
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"


class WebhookRow(Struct, frozen=True, kw_only=True):
    """A webhook and the buckets that name it. ``origin`` is the public part of its URL."""

    name: str
    arn: str
    origin: str
    created: str
    buckets: list[str]
    lag_s: int  # These four fields are those of the webhook in the status.
    last_error: str | None
    gaps: int
    skipped: int = 0
    has_auth_token: bool = False
    # The event types that its rules name and that SOS does not have.
    never_fires: list[str] = []
    warning: str | None = None  # How the target can lose events that count as delivered.


class AddedWebhook(Struct, frozen=True, kw_only=True):
    """A new webhook with its signing secret, which is None if the old one was kept."""

    name: str
    arn: str
    origin: str
    secret: str | None
    warning: str | None = None


class WebhookList(Struct, frozen=True):
    webhooks: list[WebhookRow]


class TestedWebhook(Struct, frozen=True):
    name: str
    failure: str | None


class RemovedWebhook(Struct, frozen=True):
    name: str
    buckets: list[str]


LIST_WEBHOOKS = Operation(
    "GET",
    "/webhooks",
    body=NoArguments,
    reply=WebhookList,
    needs=Admin.BUCKETS,
    audit=Audit("webhook.list", is_polled=True),
)
ADD_WEBHOOK = Operation(
    "POST",
    "/webhooks",
    body=NewWebhook,
    reply=AddedWebhook,
    errors=(Code.CONFLICT,),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.WEBHOOK, PUT_NOTIFICATION),
    audit=Audit("webhook.add", arguments=("name", "replace"), result=("origin",)),
    always_sends=("replace",),
)
SEND_TEST_EVENT = Operation(
    "POST",
    "/webhooks/test",
    body=ExistingWebhook,
    reply=TestedWebhook,
    errors=(Code.NOT_FOUND,),
    needs=Admin.BUCKETS,
    audit=Audit("webhook.test", arguments=("name",)),
)
REMOVE_WEBHOOK = Operation(
    "POST",
    "/webhooks/remove",
    body=WebhookRemoval,
    reply=RemovedWebhook,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.WEBHOOK, PUT_NOTIFICATION),
    audit=Audit("webhook.remove", arguments=("name", "force")),
    always_sends=("force",),
)
