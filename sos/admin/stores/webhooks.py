"""Manages the registry of webhooks through the Raft log, for `sos webhook`."""

import base64
import json
import secrets
from collections import defaultdict
from typing import Final

from msgspec import Struct

from sos.admin.operations.webhooks import AddedWebhook, WebhookRow
from sos.admin.stores.catalog import OperatorCatalog
from sos.base.crypto.key_wrapping import WrappedKey
from sos.base.errors import Conflict, NotFound, Unavailable
from sos.base.timing.clock import Clock
from sos.catalog.rules.feed.webhooks import webhook_names
from sos.catalog.schema.feed.minio_rules import never_fires
from sos.catalog.schema.feed.notifications import unpack_notifications
from sos.catalog.schema.feed.webhooks import (
    WEBHOOKS_MAX,
    PutWebhook,
    RemoveWebhook,
    WebhookRecord,
    WebhookTarget,
    webhook_arn,
)
from sos.catalog.schema.model import BucketSetting
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.tables import WEBHOOKS
from sos.catalog.store.reading.views import View
from sos.cluster.local_member import LocalMember
from sos.net.queue_libraries import LIBRARIES, brokers_without_library
from sos.net.queue_urls import broker_of, delivery_warning
from sos.shared.dates import format_iso_ms
from sos.shared.events import SECRET_PREFIX
from sos.workers.webhooks.attempts import Message
from sos.workers.webhooks.sender import WebhookSender

_KEY_BYTES: Final = 32
_BUCKETS_NAMED_MAX: Final = 5  # in an error message


class _Uses(Struct, frozen=True):
    """What the rules for one webhook name."""

    buckets: set[str]
    event_types: set[str]


class Webhooks:
    """The targets of event notifications. Methods raise Unavailable or OutcomeUnknown."""

    def __init__(self, member: LocalMember, clock: Clock) -> None:
        self._master_keys = member.master_keys
        self._monitor = member.webhooks
        self._catalog = OperatorCatalog(member)
        self._clock = clock

    async def list_all(self) -> list[WebhookRow]:
        """Return every webhook, sorted by name."""
        with await self._catalog.view() as view:
            uses = uses_by_webhook(view)
            records = [view.get(WEBHOOKS, name) for name in webhook_names(view)]
        statuses = {status.name: status for status in self._monitor.refresh()}
        return [
            WebhookRow(
                name=record.name,
                arn=webhook_arn(record.name),
                origin=record.origin,
                created=format_iso_ms(record.created_ms),
                buckets=sorted(uses[record.name].buckets),
                lag_s=statuses[record.name].lag_s,
                last_error=statuses[record.name].last_error,
                gaps=statuses[record.name].gaps,
                skipped=statuses[record.name].skipped,
                has_auth_token=record.has_auth_token,
                never_fires=sorted(filter(never_fires, uses[record.name].event_types)),
                warning=delivery_warning(record.origin),
            )
            for record in records
            if record is not None and record.name in statuses
        ]

    async def add(
        self,
        name: str,
        url: str,
        *,
        origin: str,
        secret: str | None,
        auth_token: str | None,
        replaces: bool,
        keeps_secret: bool,
    ) -> AddedWebhook:
        """Register a webhook, with a new secret if ``secret`` is None. Raises: Conflict.

        With ``keeps_secret``, a replaced webhook keeps its secret, and a repeat writes nothing.
        """
        # The barrier also makes the master key of this node's catalog the current one.
        with await self._catalog.view() as view:
            names = webhook_names(view)
            old = view.get(WEBHOOKS, name)
        if name in names and not replaces:
            raise Conflict(f"the webhook {name} exists: --replace changes its URL and its secret")
        if name not in names and len(names) >= WEBHOOKS_MAX:
            raise Conflict(f"a cluster has at most {WEBHOOKS_MAX} webhooks: remove one first")
        kept = None
        if secret is None and keeps_secret and old is not None:
            kept = old.open(self._master_keys.wrapper)
            secret = kept.secret
        elif secret is None:
            secret = SECRET_PREFIX + base64.b64encode(secrets.token_bytes(_KEY_BYTES)).decode()
        shown = secret if kept is None else None
        added = AddedWebhook(
            name=name,
            arn=webhook_arn(name),
            origin=origin,
            secret=shown,
            warning=_registration_warning(origin),
        )
        target = WebhookTarget(url=url, secret=secret, auth_token=auth_token)
        if target == kept:
            return added
        plaintext = target.encode()
        record = WebhookRecord(
            name=name,
            origin=origin,
            created_ms=self._clock.wall_ms(),
            target=self._master_keys.seal(plaintext) or WrappedKey("", plaintext.encode()),
            has_auth_token=auth_token is not None,
        )
        command = PutWebhook(record=record, replaces=replaces)
        result = await self._catalog.propose("the webhooks", command)
        if result is Rejection.MASTER_KEY_NOT_IN_USE:
            raise Unavailable("the master key was rotated during this request: try again")
        if result != Done():
            raise Conflict("another request changed the webhooks first: try again")
        return added

    async def send_test_event(self, name: str) -> str | None:
        """Make one attempt, and return why it failed. Raises: NotFound."""
        with await self._catalog.view() as view:
            record = view.get(WEBHOOKS, name)
        if record is None:
            raise _not_found(name)
        target = record.open(self._master_keys.wrapper)
        now = format_iso_ms(self._clock.wall_ms())
        # The empty list lets a receiver that knows only real events accept this one.
        event = {"Service": "Amazon S3", "Event": "s3:TestEvent", "Time": now, "Records": []}
        message = Message(f"test_{secrets.token_hex(16)}", json.dumps(event).encode())
        sender = WebhookSender(self._clock)
        try:
            failure = await sender.send(target, message)
        finally:
            await sender.close()
        return None if failure is None else failure.reason

    async def remove(self, name: str, *, even_if_used: bool) -> list[str]:
        """Remove a webhook, and return the buckets that name it. Raises: NotFound, Conflict."""
        with await self._catalog.view() as view:
            if name not in webhook_names(view):
                raise _not_found(name)
            buckets = sorted(uses_by_webhook(view)[name].buckets)
        if buckets and not even_if_used:
            named = ", ".join(buckets[:_BUCKETS_NAMED_MAX])
            if len(buckets) > _BUCKETS_NAMED_MAX:
                named += f" and {len(buckets) - _BUCKETS_NAMED_MAX} more"
            raise Conflict(
                f"the webhook {name} is used by {named}: remove it from the notification "
                "configuration of each bucket first, and wait until `sos webhook list` shows no "
                "lag, or add --force"
            )
        await self._catalog.propose("the webhooks", RemoveWebhook(name=name))
        return buckets


def _not_found(name: str) -> NotFound:
    return NotFound(f"there is no webhook {name}: `sos webhook list` shows the webhooks")


def uses_by_webhook(view: View) -> defaultdict[str, _Uses]:
    uses: defaultdict[str, _Uses] = defaultdict(lambda: _Uses(set(), set()))
    for bucket in view.buckets():
        if bucket.has(BucketSetting.NOTIFICATION):
            stored = view.setting(bucket.bucket_id, BucketSetting.NOTIFICATION) or b""
            for rule in unpack_notifications(stored):
                uses[rule.webhook].buckets.add(bucket.name)
                uses[rule.webhook].event_types.update(rule.event_types)
    return uses


def _registration_warning(origin: str) -> str | None:
    """Say why the events of a new webhook could wait or be lost. Doctor checks the other nodes."""
    warnings = [delivery_warning(origin)]
    broker = broker_of(origin)
    if broker is not None and broker in brokers_without_library():
        warnings.append(
            f"This node started without {LIBRARIES[broker].package}: install sos-s3[queues] on "
            "every node, and restart each."
        )
    return " ".join(filter(None, warnings)) or None
