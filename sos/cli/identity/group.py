"""`sos group`: manages groups and their members."""

import click

from sos.admin.messages import JsonObject
from sos.cli.completion.kinds import Name, Names
from sos.cli.identity.client import Client, action, new_name_argument, pass_client
from sos.cli.identity.shared_commands import (
    GROUP,
    access_options,
    add_shared_commands,
    note_first_grants,
    policy_options,
)
from sos.cli.verbs import Verbs


@click.group(cls=Verbs)
def group() -> None:
    """Manage groups, whose policies apply to all their members."""


add_shared_commands(group, GROUP)


@group.command()
@pass_client
@access_options
@policy_options
@new_name_argument
def create(
    client: Client,
    access: JsonObject,
    policies: tuple[str, ...],
    policy_file: str | None,
    name: str,
) -> None:
    """Create the group NAME.

    Example: `sos group create analysts --policy read-only`
    """
    actions = [
        action("CreateGroup", GroupName=name),
        *GROUP.grants(name, policies, policy_file, access),
    ]
    results = client.run_all(actions)
    client.report(results[0], f"created group {name}")
    note_first_grants(client, name, results)


@group.command()
@pass_client
@GROUP.name_argument()
@click.argument("users", type=Name(Names.USERS), nargs=-1, required=True)
def add_user(client: Client, name: str, users: tuple[str, ...]) -> None:
    """Add users to the group NAME.

    Example: `sos group add-user analysts alice bob`
    """
    client.run_all(action("AddUserToGroup", GroupName=name, UserName=user) for user in users)
    client.report_change(f"added {', '.join(users)} to group {name}")


@group.command()
@pass_client
@GROUP.name_argument()
@click.argument("users", type=Name(Names.MEMBERS), nargs=-1, required=True)
def remove_user(client: Client, name: str, users: tuple[str, ...]) -> None:
    """Remove users from the group NAME, with immediate effect."""
    client.run_all(action("RemoveUserFromGroup", GroupName=name, UserName=user) for user in users)
    client.report_change(f"removed {', '.join(users)} from group {name}")
