"""The options that name and unlock backups, for `sos backup` and `sos restore`."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, Final

import click

from sos.base.text.text_input import decode_text
from sos.cli.credentials import from_environment
from sos.cli.options import TRIMMED, UserPath, fail, warn
from sos.cli.target.profile import profile_flag
from sos.host.filesystem.user_files import read_file
from sos.tools.movers.backup.memory import shortage_warning
from sos.tools.movers.backup.repository import Repository
from sos.tools.transfer.locations import open_destination

PASSPHRASE_VARIABLE: Final = "SOS_BACKUP_PASSPHRASE"  # noqa: S105 - only its name


def destination_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Add ``--endpoint`` and ``--passphrase-file``. The command declares its own location."""
    function = click.option(
        "--passphrase-file",
        metavar="FILE",
        type=UserPath(readable=False),
        help=f"Read the passphrase from this file instead of {PASSPHRASE_VARIABLE}.",
    )(function)
    return click.option(
        "--endpoint",
        metavar="URL",
        type=TRIMMED,
        help="The S3 store of an s3:// location. Its keys come from AWS_ACCESS_KEY_ID and "
        "AWS_SECRET_ACCESS_KEY, or from the profile. [default: AWS_ENDPOINT_URL]",
    )(function)


def read_passphrase(path: str | None) -> str | None:
    """Return the passphrase from the file ``path`` or the environment, or None if there is none.

    Line ends at its end do not count, so that both sources give the same passphrase. Other blanks
    remain, because an existing destination may need them: see ``sos.tools.movers.backup.config``.
    """
    if path is None:
        return from_environment(PASSPHRASE_VARIABLE).rstrip("\r\n") or None
    try:
        text = decode_text(read_file(path)).rstrip("\n")
    except ValueError as error:
        fail(f"--passphrase-file {path}: {error}", 2)
    if not text:
        fail(f"--passphrase-file {path}: the file is empty", 2)
    return text


def warn_if_memory_is_short() -> None:
    if warning := shortage_warning():
        warn(warning)


@asynccontextmanager
async def open_repository(
    location: str, endpoint: str | None, passphrase: str | None
) -> AsyncIterator[Repository]:
    """Open the existing backups that a command's arguments name."""
    warn_if_memory_is_short()
    async with open_destination(location, endpoint=endpoint, profile=profile_flag()) as destination:
        yield await Repository.open(destination, passphrase)
