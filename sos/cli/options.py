"""Flags, checks and error handling that several commands share."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping
from typing import Any, NoReturn, TypeVar

import click

from sos.base.errors import StartRefused
from sos.base.text_input import trim
from sos.config.data_path import ONE_DIRECTORY
from sos.config.model import ADMIN_DEFAULT, SETTINGS
from sos.config.rendering import flag_help
from sos.host.user_files import resolve_path
from sos.net.address import Address, parse_http_listener

Function = TypeVar("Function", bound=Callable[..., Any])


class UserPath(click.Path):
    """A path argument that ``resolve_path`` trims and expands."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:  # noqa: ANN401
        try:
            path = resolve_path(
                os.fspath(value), lambda text: click.echo(f"sos: warning: {text}", err=True)
            )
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
            )(function)
    function = click.argument("directories", metavar="[DIR]", nargs=-1)(function)
    config_help = "A TOML file of settings. SOS_* variables and flags override it."
    return click.option("--config", "config_file", metavar="FILE", help=config_help)(function)


def given_flags(flags: Mapping[str, Any]) -> dict[str, tuple[str, ...]]:
    """Every value of each flag that was given, by flag name. DIR counts as ``--data``."""
    given = {name.replace("_", "-"): texts for name, texts in flags.items() if texts}
    directories = given.pop("directories", ())
    if len(directories) > 1:
        raise click.UsageError(
            f"{len(directories)} directories are given ({', '.join(map(repr, directories))}), but "
            f"{ONE_DIRECTORY}"
        )
    for directory in directories:
        for data in given.get("data", ()):
            if _real_path(data) != _real_path(directory):
                raise click.UsageError(
                    f"the directory {directory!r} differs from --data {data!r}: give only one"
                )
        given["data"] = (directory,)
    return given


def _real_path(path: str) -> str:
    return os.path.realpath(os.path.expanduser(trim(path)))


def admin_option(function: Function) -> Function:
    """Add ``--admin HOST:PORT``, the node that the command contacts."""
    return click.option(
        "--admin",
        "admin",
        metavar="HOST:PORT",
        default=lambda: os.environ.get("SOS_ADMIN", str(ADMIN_DEFAULT)),
        help=f"The admin address of any node. [default: SOS_ADMIN, else {ADMIN_DEFAULT}]",
        callback=_parse_admin,
    )(function)


def admins_option(function: Function) -> Function:
    """Add ``--admin HOST:PORT`` for a command that can continue through another node."""
    return click.option(
        "--admin",
        "admins",
        metavar="HOST:PORT",
        multiple=True,
        default=lambda: [os.environ.get("SOS_ADMIN", str(ADMIN_DEFAULT))],
        help="The admin address of any node. Repeat it to name nodes that take over if the first "
        f"fails. [default: SOS_ADMIN, else {ADMIN_DEFAULT}]",
        callback=lambda context, parameter, values: tuple(
            _parse_admin(context, parameter, value) for value in values
        ),
    )(function)


def _parse_admin(context: click.Context, parameter: click.Parameter, value: str) -> Address:
    try:
        return parse_http_listener("127.0.0.1" + trim(value) if trim(value)[:1] == ":" else value)
    except ValueError as error:
        raise click.UsageError(f"--admin {value!r}: {error}") from error


def confirm(question: str) -> None:
    """Ask for confirmation. Raises: CommandFailed unless the user agrees."""
    try:
        agrees = click.confirm(question)
    except click.Abort as error:
        click.echo()  # End the prompt's line.
        if isinstance(error.__context__, EOFError):
            fail("no input to confirm with, so nothing was changed: --yes skips the question", 2)
        raise CommandFailed("nothing was changed", 130) from None
    if not agrees:
        fail("nothing was changed")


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


def require_linux(command: str) -> None:
    """Raise StartRefused on another operating system. Client commands do not need this check."""
    if sys.platform != "linux":
        raise StartRefused(f"`{command}` needs Linux: run it in a container or a virtual machine")
