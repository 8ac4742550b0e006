"""A flag for each setting of a node, for the commands that run or check one."""

import os
from collections.abc import Callable, Mapping
from typing import Any

import click

from sos.base.text.text_input import trim
from sos.cli.options import DIRECTORY, FILE, fail
from sos.config.model import SETTINGS
from sos.config.parsers import BOOLEAN
from sos.config.rendering import flag_help


class NodeCommand(click.Command):
    """A command with ``node_options``, whose true|false flags may omit the value true."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        return super().parse_args(ctx, args if ctx.resilient_parsing else with_switch_values(args))


def with_switch_values(args: list[str]) -> list[str]:
    """Give the value true to each true|false flag that has none."""
    switches = {setting.option.flag for setting in SETTINGS if setting.option.format is BOOLEAN}
    words = list(args)
    for at, word in enumerate(args):
        if word == "--":
            break
        if word in switches and (at + 1 == len(args) or not _is_value(word, args[at + 1])):
            words[at] = f"{word}=true"
    return words


def _is_value(switch: str, word: str) -> bool:
    """Tell a switch's value from a flag or DIR. A mistyped value must not become a new drive."""
    try:
        BOOLEAN.parse(trim(word))
    except ValueError as error:
        if word.startswith("-") or "/" in word or os.path.isdir(word):
            return False
        if trim(word):
            fail(f"{switch} {word!r}: {error}; put a new directory before {switch}", 2)
    return True


def node_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Add DIR, ``--config`` and a flag for each setting. ``given_flags`` reads ``**flags``."""
    for setting in reversed(SETTINGS):
        if setting.is_on_command_line:
            option = setting.option
            function = click.option(
                option.flag,
                metavar=option.format.placeholder,
                help=flag_help(setting),
                multiple=True,
                hidden=not setting.is_documented,
                shell_complete=FILE.shell_complete if option.format.is_path else None,
            )(function)
    function = click.argument(
        "directories", metavar="[DIR]...", nargs=-1, shell_complete=DIRECTORY.shell_complete
    )(function)
    config_help = "A TOML file of settings. SOS_* variables and flags override it."
    return click.option(
        "--config",
        "config_file",
        metavar="FILE",
        help=config_help,
        shell_complete=FILE.shell_complete,
    )(function)


def given_flags(flags: Mapping[str, Any]) -> dict[str, tuple[str, ...]]:
    """Every value of each flag that was given, by flag name. DIR counts as ``--data``."""
    given = {name.replace("_", "-"): texts for name, texts in flags.items() if texts}
    for directory in given.pop("directories", ()):
        for data in given.get("data", ()):
            if _real_path(data) != _real_path(directory):
                raise click.UsageError(
                    f"the directory {directory!r} differs from --data {data!r}: give only one"
                )
        given["data"] = (directory,)
    return given


def _real_path(path: str) -> str:
    return os.path.realpath(os.path.expanduser(trim(path)))
