"""The rules for the registry of webhooks. Pure."""

from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.security.master_keys import secret_refusal
from sos.catalog.rules.view import CatalogView, Decision, DeleteRow, PutRow, Write
from sos.catalog.schema.commands import Position
from sos.catalog.schema.feed.webhooks import WEBHOOKS_MAX, PutWebhook, RemoveWebhook, WebhookNames
from sos.catalog.schema.results import Done
from sos.catalog.schema.tables import WEBHOOK_NAMES, WEBHOOKS


def webhook_names(view: CatalogView) -> tuple[str, ...]:
    """Return the names of the registered webhooks, sorted."""
    row = view.get(WEBHOOK_NAMES, None)
    return () if row is None else row.names


@rule_for(PutWebhook)
def decide_put_webhook(view: CatalogView, command: PutWebhook, position: Position) -> Decision:
    """Register a webhook, unless its name is in use or there are too many."""
    record = command.record
    if refusal := secret_refusal(view, record.target):
        return Decision(refusal)
    names = webhook_names(view)
    if not (command.replaces if record.name in names else len(names) < WEBHOOKS_MAX):
        return Decision(Done(existed=False))
    return Decision(
        Done(), [PutRow(WEBHOOKS, record.name, record), _store_names({*names, record.name})]
    )


@rule_for(RemoveWebhook)
def decide_remove_webhook(
    view: CatalogView, command: RemoveWebhook, position: Position
) -> Decision:
    """Remove a webhook. Configurations that name it remain, and resume if the name is reused."""
    names = webhook_names(view)
    if command.name not in names:
        return Decision(Done(existed=False))
    return Decision(
        Done(), [DeleteRow(WEBHOOKS, command.name), _store_names({*names} - {command.name})]
    )


def _store_names(names: set[str]) -> Write:
    if not names:
        return DeleteRow(WEBHOOK_NAMES, None)
    return PutRow(WEBHOOK_NAMES, None, WebhookNames(names=tuple(sorted(names))))
