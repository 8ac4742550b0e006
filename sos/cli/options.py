"""Flags, checks and error handling that several commands share."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping
from functools import partial
from importlib import import_module
from typing import Any, NoReturn, TypeVar, cast

import click

from sos.base.reporting.priorities import with_priority
from sos.base.text.text_input import trim
from sos.config.model import SETTINGS
from sos.config.parsers import BOOLEAN
from sos.config.rendering import flag_help
from sos.host.filesystem.user_files import resolve_path

Function = TypeVar("Function", bound=Callable[..., Any])


class UserPath(click.Path):
    """A path argument that ``resolve_path`` trims and expands."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:  # noqa: ANN401
        try:
            path = resolve_path(os.fspath(value), warn)
        except ValueError as error:
            self.fail(f"{value!r}: {error}", param, ctx)
        return super().convert(path, param, ctx)


class _Trimmed(click.ParamType[str]):
    name = "text"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        return trim(value)


# Types for options and arguments. The command itself reports a directory that it cannot read.
DIRECTORY = UserPath(readable=False)
TRIMMED = _Trimmed()
FILE = UserPath(readable=False)


class ConnectionOption(click.Option):
    """A shared flag that selects the cluster or the key. The help lists these flags last."""


connection_option = partial(click.option, cls=ConnectionOption)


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


def node_options(function: Function) -> Function:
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


class CommandFailed(click.ClickException):
    """Ends a command with a one-line message and the given exit code."""

    def __init__(self, message: str, exit_code: int) -> None:
        super().__init__(message)
        self._code = exit_code

    @property
    def exit_code(self) -> int:  # type: ignore[override]  # click has a class variable
        return self._code


def fail(message: str, exit_code: int = 1) -> NoReturn:
    """End the command with a one-line error message."""
    raise CommandFailed(message, exit_code)


def warn(message: str) -> None:
    line = with_priority(f"sos: warning: {message}\n", "warning", sys.stderr)
    click.echo(line, err=True, nl=False)


def admins_option(function: Function) -> Function:
    """The Helm chart's jobs import this name, and may run in the image of another release."""
    flags = import_module("sos.cli.target.flags")  # That module imports this one.
    return cast(Function, flags.admins_option(function))
