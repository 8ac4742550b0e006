"""`sos user`: manages users and their access keys."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial, wraps

import click

from sos.admin.client import decode
from sos.admin.messages import JsonObject
from sos.admin.operations.identities import (
    MANAGE_OWN_KEYS,
    RUN_ACTIONS,
    Actions,
    NamedAction,
    OwnAction,
    Subjects,
)
from sos.base.text.times import format_datetime
from sos.cli.completion.kinds import Name, Names
from sos.cli.confirmation import confirm, yes_option
from sos.cli.credentials import has_root_secret
from sos.cli.identity.client import (
    Client,
    action,
    new_name_argument,
    pass_client,
    results_of,
    rows_of,
)
from sos.cli.identity.shared_commands import (
    USER,
    access_options,
    add_shared_commands,
    note_first_grants,
    policy_options,
)
from sos.cli.options import TRIMMED
from sos.cli.quantities import DURATION_S
from sos.cli.repetition import one_value_option
from sos.cli.replies import ask
from sos.cli.rights import fetch_rights, rights_text
from sos.cli.security.key_pairs import ONE_LEVEL_PER_KEY, import_options, print_pair, sealed_import
from sos.cli.text import columns
from sos.cli.verbs import Verbs
from sos.shared.iam_results import AccessKey


@click.group(cls=Verbs)
def user() -> None:
    """Manage users, their policies and their access keys."""


add_shared_commands(user, USER)


@user.command()
@pass_client
@access_options
@policy_options
@click.option(
    "--group",
    "groups",
    type=Name(Names.GROUPS),
    multiple=True,
    help="Join this group (repeatable).",
)
@click.option("--no-key", is_flag=True, help="Create no access key.")
@new_name_argument
def create(
    client: Client,
    access: JsonObject,
    policies: tuple[str, ...],
    policy_file: str | None,
    groups: tuple[str, ...],
    no_key: bool,
    name: str,
) -> None:
    """Create the user NAME with an access key. The secret is shown only once.

    If any part is refused, nothing is created. With `--policy SOSOwnKeysAccess`, a person can
    manage their own keys.

    Example: `sos user create app --bucket photos --access write`
    """
    actions = [
        action("CreateUser", UserName=name),
        *USER.grants(name, policies, policy_file, access),
    ]
    actions += [action("AddUserToGroup", UserName=name, GroupName=group) for group in groups]
    if no_key:
        results = client.run_all(actions)
        client.report(results[0], f"created user {name}")
    else:
        results = client.run_all([*actions, action("IssueAccessKey", UserName=name)])
        print_pair(_pair(results[-1]), client.as_json)
    note_first_grants(client, name, results)
    if not (access or policies or policy_file or groups):
        click.echo(f"sos: {name} has no policy yet: `sos user attach` grants access", err=True)


def _pair(result: JsonObject) -> JsonObject:
    created = decode(result.get("AccessKey"), AccessKey)
    pair = {"access_key": created.access_key_id, "secret_key": created.secret_access_key}
    if created.session_token:  # A person who has signed on gets temporary credentials.
        pair["session_token"] = created.session_token
        pair["expires"] = f"{created.expiration:%Y-%m-%dT%H:%M:%SZ}"
    return pair


@user.group()
def key() -> None:
    """Manage the access keys of a user.

    Without NAME, a command manages your own keys. It then needs --admin or SOS_ADMIN, and your
    key in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE.
    """


_optional_name = click.argument("name", type=Name(Names.USERS), required=False)


def _run(client: Client, name: str | None, step: JsonObject) -> JsonObject:
    """Run an action on the keys of the user ``name``, or else on the signer's."""
    if name is not None:
        step["arguments"]["UserName"] = name
        return client.post(RUN_ACTIONS, Actions((NamedAction(**step),), client.account)).document
    if has_root_secret(client.data):
        raise click.UsageError("an argument is missing: with the root key, name a user")
    if client.account != "root":
        raise click.UsageError("--account needs the NAME of a user")
    own = OwnAction((NamedAction(**step),))
    return ask(client.admin, client.data, MANAGE_OWN_KEYS, own).document


def _key_arguments(function: Callable[..., None]) -> Callable[..., None]:
    """Add the arguments [NAME] ACCESS_KEY."""

    @_optional_name
    @click.argument("access_key", type=TRIMMED, required=False, metavar="ACCESS_KEY")
    @wraps(function)
    def command(client: Client, name: str | None, access_key: str | None) -> None:
        if name is None:
            raise click.UsageError("Missing argument 'ACCESS_KEY'.")
        if access_key is None:
            function(client, None, name)  # A single argument is the access key.
        else:
            function(client, name, access_key)

    return command


@key.command("create")
@pass_client
@one_value_option(
    "--expires", "expires_s", type=DURATION_S, help="The key's lifetime, such as 12h or 30d."
)
@partial(access_options, advice=ONE_LEVEL_PER_KEY)
@import_options
@_optional_name
def create_key(
    client: Client,
    access: JsonObject,
    expires_s: int | None,
    access_key: str | None,
    secret_key_file: str | None,
    name: str | None,
) -> None:
    """Create an access key for yourself or the user NAME. The secret is shown only once.

    The key has the user's rights, unless --access narrows them.

    Example: `sos user key create alice --expires 90d`
    """
    expires = None
    if expires_s:
        expires = (datetime.now(UTC) + timedelta(seconds=expires_s)).isoformat()
    issue = action("IssueAccessKey", AccessKeyId=access_key, Expiration=expires, **access)
    if sealed := sealed_import(client.data, access_key, secret_key_file):
        issue["sealed_arguments"] = {"SecretAccessKey": sealed}
    [result] = results_of(_run(client, name, issue))
    print_pair({"access_key": access_key} if sealed else _pair(result), client.as_json)


@key.command("list")
@pass_client
@_optional_name
def list_keys(client: Client, name: str | None) -> None:
    """Show your access keys, or those of the user NAME, and what they may do."""
    reply = _run(client, name, action("ListAccessKeys"))
    rows = rows_of(results_of(reply), "AccessKeyMetadata")
    keys = decode(rows, list[AccessKey])
    ids = [listed_key.access_key_id for listed_key in keys]
    rights = (
        reply.get("rights", {})
        if name is None
        else fetch_rights(client.post, Subjects("key", tuple(ids), client.account))
    )
    cells = [("access key", "state", "created", "expires", "may")]
    for row, listed_key in zip(rows, keys, strict=True):
        found = row["Rights"] = rights.get(listed_key.access_key_id)
        cells.append((*_key_cells(listed_key), rights_text(found)))
    client.report(rows, *columns(cells))


def _key_cells(row: AccessKey) -> tuple[str, str, str, str]:
    state = "enabled" if row.status == "Active" else "disabled"
    if row.expiration and row.expiration <= datetime.now(UTC):
        state = "expired"
    expires = format_datetime(row.expiration) if row.expiration else "never"
    return row.access_key_id, state, format_datetime(row.create_date), expires


@key.command("disable")
@pass_client
@_key_arguments
def disable_key(client: Client, name: str | None, access_key: str) -> None:
    """Suspend ACCESS_KEY of yours or of the user NAME, with immediate effect."""
    _run(client, name, action("UpdateAccessKey", AccessKeyId=access_key, Status="Inactive"))
    client.report_change(f"disabled {access_key}")


@key.command("enable")
@pass_client
@_key_arguments
def enable_key(client: Client, name: str | None, access_key: str) -> None:
    """Enable ACCESS_KEY of yours or of the user NAME again."""
    _run(client, name, action("UpdateAccessKey", AccessKeyId=access_key, Status="Active"))
    client.report_change(f"enabled {access_key}")


@key.command("delete")
@pass_client
@_key_arguments
@yes_option
def delete_key(client: Client, name: str | None, access_key: str) -> None:
    """Delete ACCESS_KEY of yours or of the user NAME, which also ends its sessions."""
    owner = f" of the user {name}" if name else ""
    confirm(f"Permanently delete the key {access_key}{owner}?")
    _run(client, name, action("DeleteAccessKey", AccessKeyId=access_key))
    client.report_change(f"deleted {access_key}")
