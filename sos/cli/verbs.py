"""The verbs of the command line: one for each meaning, hidden aliases, and hints for guesses."""

from __future__ import annotations

from typing import Final

import click
from click.exceptions import NoSuchCommand

# For each group, the released verbs that the help no longer shows, and their present names.
RELEASED: Final = {
    "bucket": {"info": "show"},
    "changes": {"status": "show"},
    "encryption": {"status": "show"},
    "group": {"add": "add-user", "remove": "remove-user", "put-policy": "set-policy"},
    "issuer": {"add": "create", "remove": "delete", "update": "set"},
    "key": {"revoke": "delete"},
    "lifecycle": {"status": "show"},
    "master-key": {"status": "show"},
    "mirror": {"add": "create", "remove": "delete"},
    "policy": {"update": "set"},
    "role": {"update": "set", "put-policy": "set-policy"},
    "user": {"put-policy": "set-policy"},
    "webhook": {"add": "create", "remove": "delete"},
}
# Words with a similar meaning. For a guess, the hint is the first one that the group has.
_SIMILAR: Final = (
    ("create", "add", "new", "make", "mb", "register", "take"),
    ("delete", "remove", "disable", "prune", "cancel", "revoke", "rm", "rb", "del", "destroy"),
    ("show", "list", "status", "info", "get", "describe", "inspect", "stat", "ls"),
    ("set", "limit", "update", "edit", "modify", "put"),
    ("enable", "resume", "on", "start"),
    ("disable", "pause", "off", "stop", "suspend", "clear"),
    ("rollback", "restore", "revert", "undo", "recover"),
    ("fork", "clone", "copy"),
)


class Verbs(click.Group):
    """A group that accepts its released verbs. A guess gets a hint, and is never run."""

    group_class = type

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return super().get_command(ctx, RELEASED.get(self.name or "", {}).get(cmd_name, cmd_name))

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        try:
            return super().resolve_command(ctx, args)
        except NoSuchCommand as error:
            raise NoSuchCommand(
                error.command_name, possibilities=self.list_commands(ctx), ctx=ctx
            ) from None
