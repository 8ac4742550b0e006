"""The verbs of the command line: one for each meaning, hidden aliases, and hints for guesses."""

from __future__ import annotations

from difflib import get_close_matches
from functools import partial
from typing import Final

import click
from click.exceptions import NoSuchCommand

# The released words that the help no longer shows, and their present spellings.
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
    # These commands have no subcommands, so the word is a flag or a choice.
    "erasure": {"on": "enable", "off": "disable"},
    "history": {"off": "disable"},
    "quota": {"clear": "disable"},
    "schedule": {"off": "disable"},
}
# Words with a similar meaning. For a guess, the hint is the first one that the group has.
_SIMILAR: Final = (
    ("create", "add", "new", "make", "mb", "register", "take"),
    ("delete", "remove", "prune", "cancel", "revoke", "rm", "rb", "del", "destroy"),
    ("show", "list", "status", "info", "get", "describe", "inspect", "stat"),
    ("list", "show", "ls"),
    ("set", "limit", "update", "edit", "modify", "put"),
    ("enable", "resume", "on", "start"),
    ("disable", "pause", "off", "stop", "suspend", "clear"),
    ("rollback", "restore", "revert", "undo", "recover"),
    ("fork", "clone", "copy"),
    ("expiry", "lifecycle", "expire", "expiration", "ilm", "ttl"),
)
# Guesses whose command is in another group.
_ELSEWHERE: Final = {
    "backup restore": "restore",
    "bucket restore": "snapshot rollback",
    "bucket rollback": "snapshot rollback",
    "lifecycle add": "bucket expiry set",
    "lifecycle create": "bucket expiry set",
    "lifecycle delete": "bucket expiry delete",
    "lifecycle list": "bucket expiry show",
    "lifecycle set": "bucket expiry set",
    "snapshot fork": "bucket fork",
    "sos expiry": "bucket expiry",
    "sos ls": "bucket list",
    "sos versioning": "bucket versioning",
}


def _present_spelling(command: click.Command, word: str) -> str:
    return RELEASED.get(command.name or "", {}).get(word.lower(), word)


class Verbs(click.Group):
    """A group that accepts its released verbs. A guess gets a hint, and is never run."""

    group_class = type

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return super().get_command(ctx, _present_spelling(self, cmd_name))

    def add_command(self, cmd: click.Command, name: str | None = None) -> None:
        if not isinstance(cmd, click.Group):
            cmd.context_settings["token_normalize_func"] = partial(_present_spelling, cmd)
        super().add_command(cmd, name)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        try:
            return super().resolve_command(ctx, args)
        except NoSuchCommand as error:
            guess = error.command_name
            raise click.UsageError(
                f"No such command {guess!r}.{self._hint(ctx, guess)}", ctx
            ) from None

    def _hint(self, ctx: click.Context, guess: str) -> str:
        if command := _ELSEWHERE.get(f"{self.name} {guess}"):
            return f" Did you mean `sos {command}`?"
        names = self.list_commands(ctx)
        similar = [word for words in _SIMILAR if guess in words for word in words if word in names]
        # A looser match would offer another action, such as create for rotate.
        if found := similar or get_close_matches(guess, names, cutoff=0.75):
            return f" Did you mean {found[0]!r}?"
        return f" The commands are: {', '.join(names)}" if ctx.parent else ""
