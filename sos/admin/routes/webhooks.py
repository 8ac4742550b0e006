"""The routes that register the targets of event notifications.

No error message quotes a URL or a secret.
"""

from sos.admin.operations import webhooks as ops
from sos.admin.operations.declaration import NoArguments
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call


@ROUTES.serves(ops.LIST_WEBHOOKS)
async def list_webhooks(call: Call, _: NoArguments) -> ops.WebhookList:
    """Return all `webhooks`. An `origin` omits credentials, and the path of an HTTP URL."""
    return ops.WebhookList(webhooks=await call.stores.webhooks.list_all())


@ROUTES.serves(ops.ADD_WEBHOOK)
async def add_webhook(call: Call, new: ops.NewWebhook) -> ops.AddedWebhook:
    """Register a webhook. Return its `arn`, and a new `secret`, which no other route returns."""
    return await call.stores.webhooks.add(
        new.name,
        new.url,
        origin=new.origin,
        secret=new.secret,
        auth_token=new.auth_token,
        replaces=new.replace,
        keeps_secret=new.keep_secret,
    )


@ROUTES.serves(ops.SEND_TEST_EVENT)
async def send_test_event(call: Call, webhook: ops.ExistingWebhook) -> ops.TestedWebhook:
    """Send one signed `s3:TestEvent` from this node. `failure` is null if it was accepted."""
    failure = await call.stores.webhooks.send_test_event(webhook.name)
    return ops.TestedWebhook(name=webhook.name, failure=failure)


@ROUTES.serves(ops.REMOVE_WEBHOOK)
async def remove_webhook(call: Call, removal: ops.WebhookRemoval) -> ops.RemovedWebhook:
    """Remove a webhook, and return the `buckets` that still name it. Without `force`, none may."""
    buckets = await call.stores.webhooks.remove(removal.name, even_if_used=removal.force)
    return ops.RemovedWebhook(name=removal.name, buckets=buckets)
