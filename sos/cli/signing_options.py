"""The keys and the region of the commands that call any S3 endpoint: `sos prove`, `sos bench`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

import click

from sos.cli.options import TRIMMED

_Command = TypeVar("_Command", bound=Callable[..., object])

_OPTIONS: Final = (
    click.option(
        "--access-key",
        type=TRIMMED,
        metavar="KEY",
        envvar="AWS_ACCESS_KEY_ID",
        help="The access key. [default: AWS_ACCESS_KEY_ID]",
    ),
    click.option(
        "--secret-key",
        metavar="KEY",
        envvar="AWS_SECRET_ACCESS_KEY",
        help="The secret key. [default: AWS_SECRET_ACCESS_KEY]",
    ),
    click.option(
        "--session-token",
        type=TRIMMED,
        metavar="TOKEN",
        envvar="AWS_SESSION_TOKEN",
        default="",
        help="The session token of temporary keys. AWS_SESSION_TOKEN is used only together with "
        "AWS_ACCESS_KEY_ID.",
    ),
    click.option(
        "--region",
        type=TRIMMED,
        metavar="NAME",
        envvar=["AWS_REGION", "AWS_DEFAULT_REGION"],
        default="us-east-1",
        help="The region to sign for. [default: AWS_REGION, else us-east-1]",
    ),
)


def signing_options(command: _Command) -> _Command:
    """Add ``--access-key``, ``--secret-key``, ``--session-token`` and ``--region``."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command
