"""The registered webhooks, and how far each has received the events of each bucket. Pure."""

import json
import re
from typing import Annotated, Final

from msgspec import Struct

from sos.base.crypto.key_wrapping import KeyWrapper, WrappedKey
from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.base.text.redaction import repr_without
from sos.catalog.schema.feed.changes import EventPosition
from sos.catalog.schema.fields import BucketName, Codec, refuse, text
from sos.catalog.schema.footprints import footprint, no_keys
from sos.shared.events import WEBHOOK_NAME
from sos.shared.since import Since

WEBHOOKS_MAX: Final = 100
ENDED: Final = ""  # In place of a bucket's name: the gaps and skips of all ended deliveries.
_ARN: Final = re.compile(f"arn:sos:sqs::({WEBHOOK_NAME.pattern}):webhook")
# MinIO's form has a region, which may be empty, an id and the kind of the target.
_MINIO_ARN: Final = re.compile(
    f"arn:minio:sqs:[A-Za-z0-9_-]{{0,64}}:({WEBHOOK_NAME.pattern}):(webhook|kafka|nats|amqp)"
)


def _webhook_name(item: object) -> str:
    if not WEBHOOK_NAME.fullmatch(name := text(item)):
        raise refuse("webhook name")
    return name


WebhookName = Annotated[str, Codec(_webhook_name)]


def webhook_arn(name: str) -> str:
    """Return the ARN by which a notification configuration names a webhook."""
    return f"arn:sos:sqs::{name}:webhook"


def minio_webhook_name(target_id: str, kind: str) -> str:
    """Return the name of the webhook for a target of MinIO, whose ids are unique only by kind."""
    return target_id if kind == "webhook" else f"{target_id}.{kind}"


def minio_arn(name: str, region: str) -> str:
    """Return the arn:minio: ARN of a webhook. As in MinIO, the default region is left out."""
    target_id, _, kind = name.rpartition(".")
    if not target_id or kind not in ("kafka", "nats", "amqp"):
        target_id = name
        kind = "webhook"
    return f"arn:minio:sqs:{'' if region == 'us-east-1' else region}:{target_id}:{kind}"


def minio_target_of_arn(arn: str) -> tuple[str, str] | None:
    """Return the id and the kind in an arn:minio: ARN, or None if SOS has no such target."""
    found = _MINIO_ARN.fullmatch(arn)
    if found is None or not WEBHOOK_NAME.fullmatch(minio_webhook_name(found[1], found[2])):
        return None
    return found[1], found[2]


def webhook_of_arn(arn: str) -> str | None:
    """Return the webhook's name, or None if ``arn`` is not the ARN of a webhook."""
    if target := minio_target_of_arn(arn):
        return minio_webhook_name(*target)
    found = _ARN.fullmatch(arn)
    return None if found is None else found[1]


class WebhookTarget(Struct, frozen=True, kw_only=True):
    """The confidential part of a webhook. A URL can hold a token in its path or its query.

    ``secret`` has the form of Standard Webhooks: "whsec_" and the base64 of the signing key.
    """

    url: str
    secret: str
    auth_token: str | None = None

    __repr__ = repr_without("url", "secret", "auth_token")

    def encode(self) -> str:
        """Return the plaintext of ``WebhookRecord.target``."""
        tokens = [] if self.auth_token is None else [self.auth_token]
        return json.dumps([self.url, self.secret, *tokens])


class WebhookRecord(Struct, frozen=True, kw_only=True):
    """A webhook. Only ``origin`` may be shown or logged.

    ``origin`` is the scheme, host and port of an HTTP URL, or a queue's URL without credentials.
    ``target`` is an encoded ``WebhookTarget``. Its key id is empty, and it is not encrypted, while
    the cluster has no master key.
    """

    name: WebhookName
    origin: str
    created_ms: int
    target: WrappedKey
    has_auth_token: bool = False

    __repr__ = repr_without("target")

    def open(self, wrapper: KeyWrapper) -> WebhookTarget:
        """Return the URL and the secrets. Raises: MasterKeyUnavailable."""
        target = self.target
        plaintext = wrapper.unwrap(target) if target.key_id else target.ciphertext
        url, secret, *tokens = json.loads(plaintext)
        return WebhookTarget(url=url, secret=secret, auth_token=tokens[0] if tokens else None)


class WebhookNames(Struct, frozen=True, kw_only=True):
    """The names of all webhooks, sorted."""

    names: tuple[str, ...] = ()


class PutWebhook(Struct, frozen=True, kw_only=True):
    """Register a webhook. Its name must be unused, unless ``replaces`` is set."""

    record: WebhookRecord
    replaces: bool = False


class RemoveWebhook(Struct, frozen=True, kw_only=True):
    """The command that removes a webhook from the registry."""

    name: WebhookName


class Delivery(Struct, frozen=True, kw_only=True):
    """The progress of one webhook in one bucket's feed."""

    webhook: WebhookName
    position: EventPosition  # Every event up to here was sent, filtered out or in a gap.
    error: str | None = None  # Why the event after ``position`` could not be delivered.
    failing_since_ms: int | None = None
    gaps: int = 0  # How often events were dropped before their delivery.
    last_gap_ms: int | None = None
    skipped: int = 0  # The events that the receiver rejected.
    last_skip_ms: int | None = None


class Period(Struct, frozen=True, kw_only=True):
    """The rules that a bucket's name had from the end of the previous period until ``end``.

    A period without rules has no events, and no bucket.
    """

    end: EventPosition
    rules: bytes = b""  # The stored notification configuration.
    bucket_id: int = 0
    owner: str = ""
    floor: EventPosition = EventPosition(0, 0)
    keep_s: int = 0


class BucketDeliveries(Struct, frozen=True, kw_only=True):
    """One ``Delivery`` for each webhook that the rules name, or for which former events wait."""

    bucket: str
    deliveries: tuple[Delivery, ...]
    # The periods that a delivery has yet to pass, oldest first. They outlive a deleted bucket.
    former: Annotated[tuple[Period, ...], Since(LEVEL_SAFE_DEFAULTS)] = ()

    def find(self, webhook: str) -> Delivery | None:
        return next((delivery for delivery in self.deliveries if delivery.webhook == webhook), None)


@footprint(no_keys)
class RecordDelivery(Struct, frozen=True, kw_only=True):
    """The command that advances a ``Delivery``, and sets or clears its error."""

    bucket: BucketName
    webhook: WebhookName
    position: EventPosition
    now_ms: int
    error: str | None = None
    ends_gap: bool = False  # Events before ``position`` were dropped before their delivery.
    # The receiver rejected the event at ``position``.
    is_skip: bool = False
