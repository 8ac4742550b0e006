"""The verbs of the command line: one for each meaning, and hints for guesses."""

import sys
from collections.abc import Collection
from difflib import get_close_matches
from typing import Final

import click
from click.exceptions import NoSuchCommand

from sos.cli.empty_values import refuse_empty_values
from sos.cli.options import ConnectionOption

# Words with a similar meaning. For a guess, the hint is the first one that the group has.
_SIMILAR: Final = (
    ("create", "add", "new", "make", "mb", "register", "take"),
    ("delete", "remove", "prune", "cancel", "revoke", "rm", "rb", "del", "destroy"),
    ("show", "list", "status", "info", "get", "describe", "inspect", "stat"),
    ("list", "show", "ls"),
    ("set", "limit", "update", "edit", "modify", "put"),
    ("set-policy", "put-policy"),
    ("enable", "resume", "on", "start"),
    ("disable", "pause", "off", "stop", "suspend", "clear"),
    ("rollback", "restore", "revert", "undo", "recover"),
    ("fork", "clone", "copy"),
    ("expiry", "lifecycle", "expire", "expiration", "ilm", "ttl"),
)
# Guesses whose command is in another group, or for which a similar word would mislead.
_ELSEWHERE: Final = {
    "backup restore": "restore",
    "bucket restore": "snapshot rollback",
    "bucket rollback": "snapshot rollback",
    "group add": "group add-user",
    "group remove": "group remove-user",
    "lifecycle add": "bucket expiry set",
    "lifecycle create": "bucket expiry set",
    "lifecycle delete": "bucket expiry delete",
    "lifecycle list": "bucket expiry show",
    "lifecycle set": "bucket expiry set",
    "snapshot fork": "bucket fork",
    "sos du": "bucket list",
    "sos expiry": "bucket expiry",
    "sos ls": "bucket list",
    "sos mb": "bucket create BUCKET",
    "sos rb": "bucket delete BUCKET",
    "sos stat": "bucket show BUCKET",
    "sos versioning": "bucket versioning",
}
# Guesses from mc and the AWS CLI that act on objects: the task, and the arguments of `aws`.
_FOR_S3_CLIENT: Final = {
    "sos cat": ("print an object", "s3 cp s3://BUCKET/KEY -"),
    "sos cp": ("copy files", "s3 cp FILE s3://BUCKET/KEY"),
    "sos du": ("measure a prefix", "s3 ls s3://BUCKET/PREFIX --recursive --summarize"),
    "sos get": ("download an object", "s3 cp s3://BUCKET/KEY FILE"),
    "sos ls": ("list objects", "s3 ls s3://BUCKET/"),
    "sos mv": ("move an object", "s3 mv s3://BUCKET/KEY s3://BUCKET/NEW"),
    "sos pipe": ("upload standard input", "s3 cp - s3://BUCKET/KEY"),
    "sos presign": ("get a temporary link", "s3 presign s3://BUCKET/KEY"),
    "sos put": ("upload a file", "s3 cp FILE s3://BUCKET/KEY"),
    "sos rm": ("delete an object", "s3 rm s3://BUCKET/KEY"),
    "sos s3": ("work with objects", "s3 ls s3://BUCKET/"),
    "sos share": ("get a temporary link", "s3 presign s3://BUCKET/KEY"),
    "sos stat": ("describe an object", "s3api head-object --bucket BUCKET --key KEY"),
    "sos sync": ("copy a directory", "s3 sync DIR s3://BUCKET/PREFIX"),
}
_COMMON_FLAGS: Final = ("--json", "--yes")


def similar_word(guess: str, known: Collection[str]) -> str | None:
    """Return the first of the ``known`` words that means about the same as ``guess``."""
    similar = (word for words in _SIMILAR if guess in words for word in words)
    return next((word for word in similar if word in known), None)


def _pointer(guess: str) -> str:
    """Name the command of another group or program that does what ``guess`` means, or return ""."""
    text = f" Did you mean `sos {_ELSEWHERE[guess]}`?" if guess in _ELSEWHERE else ""
    if guess in _FOR_S3_CLIENT:
        task, arguments = _FOR_S3_CLIENT[guess]
        # Without an endpoint, the AWS CLI would send the request to Amazon.
        text += f" To {task}, use an S3 client: `aws --endpoint-url URL {arguments}`"
    return text


def _arrange_help(command: click.Command) -> None:
    """Keep the command's summary whole at any width, and list its own flags first."""
    command.short_help = command.get_short_help_str(sys.maxsize)
    command.params.sort(
        key=lambda param: (isinstance(param, ConnectionOption), param.opts[0] in _COMMON_FLAGS)
    )


class Verbs(click.Group):
    """The class of every group. It arranges its commands' help.

    A guess gets a hint, and is never run. The group's commands refuse empty values.
    """

    group_class = type

    def add_command(self, cmd: click.Command, name: str | None = None) -> None:
        _arrange_help(cmd)
        refuse_empty_values(cmd)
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
        if pointer := _pointer(f"{self.name} {guess}"):
            return pointer
        names = self.list_commands(ctx)
        if word := similar_word(guess, names):
            return f" Did you mean {word!r}?"
        # A looser match would offer another action, such as create for rotate.
        if found := get_close_matches(guess, names, cutoff=0.75):
            return f" Did you mean {found[0]!r}?"
        return f" The commands are: {', '.join(names)}" if ctx.parent else ""
