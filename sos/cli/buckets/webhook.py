"""`sos webhook`: registers the URLs to which buckets may send event notifications."""

import json

import click
from msgspec import structs

from sos.admin.client import AdminRefused, Answer, decode, request_json
from sos.admin.endpoint import AdminEndpoint
from sos.admin.operations.codes import Code
from sos.admin.operations.declaration import NoArguments
from sos.admin.operations.webhooks import (
    ADD_WEBHOOK,
    LIST_WEBHOOKS,
    REMOVE_WEBHOOK,
    AddedWebhook,
    NewWebhook,
    WebhookRemoval,
    WebhookRow,
)
from sos.base.text.durations import approximate_duration
from sos.cli.confirmation import confirm, yes_option
from sos.cli.credentials import data_option, signing_secret
from sos.cli.options import TRIMMED, fail
from sos.cli.replies import ask
from sos.cli.target.flags import admin_option
from sos.cli.text import TEXT_FILE, columns, read_secret
from sos.cli.verbs import Verbs
from sos.net.address import Address, is_loopback


@click.group(cls=Verbs)
def webhook() -> None:
    """Create, list and delete the targets of event notifications."""


@webhook.command()
@admin_option
@data_option
@click.option(
    "--secret-file",
    metavar="FILE",
    type=TEXT_FILE,
    help="Sign with the secret in this file (whsec_ and base64) instead of a new one.",
)
@click.option(
    "--auth-token-file",
    metavar="FILE",
    type=TEXT_FILE,
    help="Send the token in this file as `Authorization: Bearer TOKEN`.",
)
@click.option("--replace", is_flag=True, help="Change the URL, secret and token if NAME exists.")
@click.option("--keep-secret", is_flag=True, help="With --replace, keep the signing secret.")
@click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")
@click.argument("name", type=TRIMMED)
@click.argument("url", type=TRIMMED)
def create(
    *,
    admin: Address,
    data: str | None,
    secret_file: str | None,
    auth_token_file: str | None,
    replace: bool,
    keep_secret: bool,
    as_json: bool,
    name: str,
    url: str,
) -> None:
    """Register URL as the webhook NAME, and print its ARN and its signing secret.

    The secret is shown only once. Every bucket owner can then send events to the ARN. A URL of "-"
    is read from standard input, which keeps a token or a password in it out of the process list.

    URL is an HTTP endpoint or a queue: `kafka://HOST/TOPIC`, `nats://HOST/SUBJECT?jetstream=true`
    or `amqp://HOST/VHOST?exchange=NAME&routing_key=KEY`. With TLS, the schemes are `kafka+tls`,
    `nats+tls` and `amqps`. Queues need the extra `sos-s3[queues]` on every node.

    After --replace, delivery continues where it was. The webhook loses its token unless you give
    --auth-token-file again. A token of two words, such as `Basic abc`, is sent as it is.
    """
    if keep_secret and (secret_file is not None or not replace):
        fail("--keep-secret needs --replace, and excludes --secret-file", 2)
    if url == "-":
        url = read_secret("URL", url, "URL")
    secret = token = None
    if secret_file is not None:
        secret = read_secret("--secret-file", secret_file, "signing secret")
    if auth_token_file is not None:
        token = read_secret("--auth-token-file", auth_token_file, "token")
    body = NewWebhook(name, url, secret, replace, auth_token=token, keep_secret=keep_secret)
    try:
        added, document = ask(admin, data, ADD_WEBHOOK, body)
    except AdminRefused as error:
        if error.code != Code.UNKNOWN_FIELD or "sealed_url" not in error.fields:
            raise
        added, document = _add_with_clear_url(admin, data, body)
    if secret is not None:
        del document["secret"]
    if added.warning:
        click.echo(added.warning, err=True)
    if as_json:
        click.echo(json.dumps(document, indent=2))
        return
    click.echo(added.arn)
    if added.secret and secret is None:
        click.echo(f"signing secret {added.secret}")
        click.echo("Keep the secret now: it is not shown again.", err=True)


def _add_with_clear_url(admin: Address, data: str | None, body: NewWebhook) -> Answer[AddedWebhook]:
    """Register a webhook through a node of release 0.9.0, which can unseal only the token.

    Anyone on the path can forge that node's refusal, so no credential is sent again in clear. The
    rest of the URL may also be secret, and therefore needs a private connection.
    """
    endpoint = AdminEndpoint.of(admin)
    is_private = endpoint.tls is not None or is_loopback(endpoint.authority)
    if body.secret is not None or "@" in body.url or not is_private:
        fail(
            f"the node at {admin} runs an older release, which would need the webhook's URL and "
            "secret in clear: ask an upgraded node with --admin"
        )
    secret = signing_secret(data)
    request = ADD_WEBHOOK.encode(structs.replace(body, url=""), secret) | {"url": body.url}
    document = request_json(
        admin, ADD_WEBHOOK.method, ADD_WEBHOOK.path, body=request, root_secret_key=secret
    )
    return Answer(decode(document, AddedWebhook), document)


@webhook.command("list")
@admin_option
@data_option
@click.option("--json", "as_json", is_flag=True, help="Print a JSON list.")
def list_webhooks(admin: Address, data: str | None, as_json: bool) -> None:
    """Show every webhook, the buckets that use it, and the state of its delivery.

    A URL is shown without credentials, and an HTTP URL without its path. The lag is the age of the
    oldest event that waits. A gap means that events were dropped before their delivery. Skipped
    events are those of arn:minio: rules that the receiver rejected.
    """
    listing, document = ask(admin, data, LIST_WEBHOOKS, NoArguments())
    rows = listing.webhooks
    if as_json:
        click.echo(json.dumps(document["webhooks"], indent=2))
        return
    if not rows:
        click.echo("There are no webhooks. `sos webhook create NAME URL` registers one.")
        return
    heads = ("name", "arn", "target", "lag", "gaps", "buckets", "skipped", "token", "last error")
    click.echo("\n".join(columns([heads, *map(_cells, rows)])))
    for row in rows:
        if row.warning:
            click.echo(f"{row.name}: {row.warning}")
        if types := ", ".join(row.never_fires):
            reads = " SOS has no read events." if "ObjectAccessed" in types else ""
            click.echo(f"Rules for {row.name} name events that never fire: {types}.{reads}")


def _cells(row: WebhookRow) -> tuple[str, ...]:
    return (
        row.name,
        row.arn,
        row.origin,
        approximate_duration(row.lag_s),
        str(row.gaps),
        ",".join(row.buckets) or "-",
        str(row.skipped),
        "yes" if row.has_auth_token else "no",
        row.last_error or "-",
    )


@webhook.command()
@admin_option
@data_option
@click.option("--force", is_flag=True, help="Remove the webhook although buckets use it.")
@click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")
@click.argument("name", type=TRIMMED)
@yes_option
def delete(admin: Address, data: str | None, force: bool, as_json: bool, name: str) -> None:
    """Delete the webhook NAME.

    After --force, buckets keep their configuration. Their events wait, as for a target that is
    down, until a webhook of the same name is added. Events that still wait under a removed rule or
    a deleted bucket are dropped, and count as a gap.
    """
    confirm(f"Permanently remove the webhook {name} with its signing secret?")
    removed = ask(admin, data, REMOVE_WEBHOOK, WebhookRemoval(name, force)).document
    if as_json:
        click.echo(json.dumps(removed, indent=2))
        return
    click.echo(f"Removed the webhook {name}.")
    if buckets := decode(removed.get("buckets"), list[str]):
        click.echo(f"These buckets still name it: {', '.join(buckets)}")
