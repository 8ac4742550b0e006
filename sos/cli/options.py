"""Flags, checks and error handling that several commands share."""

import os
import sys
from functools import partial
from typing import Any, NoReturn

import click

from sos.base.reporting.priorities import with_priority
from sos.base.text.text_input import trim
from sos.host.filesystem.user_files import resolve_path


class UserPath(click.Path):
    """A path argument that ``resolve_path`` trims and expands."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:  # noqa: ANN401
        try:
            path = resolve_path(os.fspath(value), warn)
        except ValueError as error:
            self.fail(f"{value!r}: {error}", param, ctx)
        return path and super().convert(path, param, ctx)  # Path("") would be this directory.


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
