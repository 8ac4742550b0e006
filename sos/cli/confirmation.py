"""Asks before a command causes a permanent loss."""

import os
import sys
from collections.abc import Callable
from typing import Any, Final

import click

from sos.admin.client import for_terminal
from sos.cli.options import CommandFailed, fail
from sos.cli.target.resolver import current_target
from sos.host.terminal import is_background_job, is_terminal

_YES: Final = "sos.yes"


def yes_option[Function: Callable[..., Any]](function: Function) -> Function:
    """Add ``--yes``. Only ``confirm`` reads it, so the command does not receive it."""
    return click.option(
        "--yes",
        is_flag=True,
        expose_value=False,
        callback=lambda context, _option, yes: context.meta.update({_YES: yes}),
        help="Do not ask for confirmation.",
    )(function)


def confirm(
    question: str | Callable[[], str | None], *, is_required: bool = False, place: str | None = None
) -> None:
    """Name the command's cluster, or else ``place``, and ask. Raises: CommandFailed for a no.

    Scripts are not asked, unless the question ``is_required``, which only ``--yes`` skips. A
    callable runs only if a person can be asked, and returns None if nothing would be lost.
    """
    context = click.get_current_context()
    if context.meta.get(_YES) or context.params.get("yes"):
        return
    if not is_required and not _is_interactive(context):
        return
    if (text := question if isinstance(question, str) else question()) is None:
        return
    click.echo(for_terminal(f"This command changes {place or current_target().describe()}."))
    try:
        agrees = click.confirm(for_terminal(text))
    except click.Abort as error:
        click.echo()  # End the prompt's line.
        if isinstance(error.__context__, EOFError):
            fail("no input to confirm with, so nothing was changed: --yes skips the question", 2)
        raise CommandFailed("nothing was changed", 130) from None
    if not agrees:
        fail("nothing was changed")


def require_terminal(risk: str) -> None:
    """End a command whose required question must not be answered from a pipe."""
    if click.get_current_context().params["as_json"] or not is_terminal(sys.stdin):
        fail(f"{risk}, so nothing was changed: add --yes", 2)


def _is_interactive(context: click.Context) -> bool:
    if context.params.get("force") or context.params.get("as_json"):
        return False
    if not (is_terminal(sys.stdin) and is_terminal(sys.stdout)) or is_background_job():
        return False
    setting = os.environ.get("SOS_CONFIRM") or "on"
    try:
        return bool(click.BOOL(setting))
    except click.BadParameter:
        fail(f"SOS_CONFIRM {setting!r}: expected on or off", 2)
