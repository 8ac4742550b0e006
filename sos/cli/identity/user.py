"""`sos user`: manages users and their access keys."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import click

from sos.admin.messages import JsonObject
from sos.cli.confirmation import confirm, yes_option
from sos.cli.identity.client import Client, action, name_argument, pass_client
from sos.cli.identity.shared_commands import USER, add_shared_commands, policy_options
from sos.cli.options import TRIMMED
from sos.cli.quantities import DURATION_S
from sos.cli.security.key import import_options, print_pair, sealed_import
from sos.cli.text import columns
from sos.cli.verbs import Verbs


@click.group(cls=Verbs)
def user() -> None:
    """Manage users, their policies and their access keys."""


add_shared_commands(user, USER)


@user.command()
@pass_client
@policy_options
@click.option(
    "--group", "groups", type=TRIMMED, multiple=True, help="Join this group (repeatable)."
)
@click.option("--no-key", is_flag=True, help="Create no access key.")
@name_argument
def create(
    client: Client,
    policies: tuple[str, ...],
    policy_file: str | None,
    groups: tuple[str, ...],
    no_key: bool,
    name: str,
) -> None:
    """Create the user NAME with an access key. The secret is shown only once.

    If any part is refused, nothing is created.

    Example: `sos user create alice --policy read-write`
    """
    actions = [action("CreateUser", UserName=name), *USER.grants(name, policies, policy_file)]
    actions += [action("AddUserToGroup", UserName=name, GroupName=group) for group in groups]
    if no_key:
        client.report(client.run_all(actions)[0], f"created user {name}")
    else:
        results = client.run_all([*actions, action("IssueAccessKey", UserName=name)])
        print_pair(_pair(results[-1]), client.as_json)
    if not (policies or policy_file or groups):
        click.echo(f"sos: {name} has no policy yet: `sos user attach` grants access", err=True)


def _pair(result: JsonObject) -> JsonObject:
    created = result["AccessKey"]
    return {"access_key": created["AccessKeyId"], "secret_key": created["SecretAccessKey"]}


@user.group()
def key() -> None:
    """Manage the access keys of a user."""


@key.command("create")
@pass_client
@click.option(
    "--expires", "expires_s", type=DURATION_S, help="The key's lifetime, such as 12h or 30d."
)
@import_options
@name_argument
def create_key(
    client: Client,
    expires_s: int | None,
    access_key: str | None,
    secret_key_file: str | None,
    name: str,
) -> None:
    """Create an access key for the user NAME. The secret is shown only once.

    Example: `sos user key create alice --expires 90d`
    """
    expires = None
    if expires_s:
        expires = (datetime.now(UTC) + timedelta(seconds=expires_s)).isoformat()
    issue = action("IssueAccessKey", UserName=name, AccessKeyId=access_key, Expiration=expires)
    if sealed := sealed_import(client.data, access_key, secret_key_file):
        issue["sealed_arguments"] = {"SecretAccessKey": sealed}
    [result] = client.run_all([issue])
    print_pair({"access_key": access_key} if sealed else _pair(result), client.as_json)


@key.command("list")
@pass_client
@name_argument
def list_keys(client: Client, name: str) -> None:
    """Show the access keys of the user NAME, without secrets."""
    rows = client.run("DescribeUser", UserName=name)["AccessKeys"]
    lines = columns([("access key", "state", "created", "expires"), *map(_key_cells, rows)])
    client.report(rows, *lines)


def _key_cells(row: JsonObject) -> tuple[str, ...]:
    state = "enabled" if row["Status"] == "Active" else "disabled"
    expires = row.get("Expiration")
    if expires and datetime.fromisoformat(expires) <= datetime.now(UTC):
        state = "expired"
    return row["AccessKeyId"], state, row["CreateDate"], expires or "never"


@key.command("disable")
@pass_client
@name_argument
@click.argument("access_key", type=TRIMMED)
def disable_key(client: Client, name: str, access_key: str) -> None:
    """Suspend ACCESS_KEY of the user NAME, with immediate effect."""
    client.run("UpdateAccessKey", UserName=name, AccessKeyId=access_key, Status="Inactive")
    client.report_change(f"disabled {access_key}")


@key.command("enable")
@pass_client
@name_argument
@click.argument("access_key", type=TRIMMED)
def enable_key(client: Client, name: str, access_key: str) -> None:
    """Enable ACCESS_KEY of the user NAME again."""
    client.run("UpdateAccessKey", UserName=name, AccessKeyId=access_key, Status="Active")
    client.report_change(f"enabled {access_key}")


@key.command("delete")
@pass_client
@name_argument
@click.argument("access_key", type=TRIMMED)
@yes_option
def delete_key(client: Client, name: str, access_key: str) -> None:
    """Delete ACCESS_KEY of the user NAME, which also ends its sessions."""
    confirm(f"Permanently delete the key {access_key} of the user {name}?")
    client.run("DeleteAccessKey", UserName=name, AccessKeyId=access_key)
    client.report_change(f"deleted {access_key}")
