"""The arguments with which `sos minio server`, `plan` and `cleanup` name a volume."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager
from copy import deepcopy
from typing import Final

import click

from sos.base.text.text_input import trim
from sos.cli.minio.variables import Variables, kms_key, root_login
from sos.config.drive_paths import expand_paths
from sos.tools.conversion.request import Request
from sos.tools.transfer.meter import Meter

SWITCHES: Final = ("accept_loss", "accept_lost_settings", "ignore_minio_writes")

directories_argument = click.argument("directories", metavar="DIR...", nargs=-1)
convert_from_option = click.option(
    "--convert-from",
    metavar="DIR",
    multiple=True,
    help="MinIO's drives, if the converted store is on other drives. Repeat it, or give a range.",
)


def make_request(
    paths: Sequence[str], convert_from: Sequence[str], variables: Variables, **switches: bool
) -> Request:
    """A switch is on if its flag or its variable says so. Raises: ConfigProblems."""
    if not all(map(trim, convert_from)):
        raise click.UsageError("--convert-from is empty: give a drive of MinIO")
    minio_variables = dict(variables.unused)
    variables = deepcopy(variables)  # Reading a variable uses it up.
    user, password = map(trim, root_login(variables))
    return Request(
        volumes=_absolute(paths),
        sources=_absolute(expand_paths(convert_from) or paths),
        root_user=user or trim(variables.others.get("SOS_ROOT_ACCESS_KEY", "")),
        root_login=password and f"{user}:{password}",
        kms_key=kms_key(variables),
        progress=_progress,
        minio_variables=minio_variables,
        **{name: _is_set(f"SOS_{name.upper()}", variables) or on for name, on in switches.items()},
    )


def given_request(directories: Sequence[str], convert_from: Sequence[str]) -> Request:
    """Return the request of a command beside the server. All its directories must exist."""
    variables = Variables(os.environ)
    paths = expand_paths(directories or variables.take("VOLUMES").split())
    if not paths or not all(map(trim, paths)):
        raise click.UsageError("give the drives of `sos minio server`, as in /data")
    # A plan follows the variables that accept losses, as a start does.
    request = make_request(
        paths, convert_from, variables, accept_loss=False, accept_lost_settings=False
    )
    for path in (*request.volumes, *request.sources):
        if not os.path.isdir(path) or not os.access(path, os.R_OK | os.X_OK):
            raise click.UsageError(f"{path!r} is no directory that this user may read")
    if len(set(map(os.path.realpath, request.volumes))) < len(paths):
        raise click.UsageError("a drive is given twice")
    return request


def _absolute(paths: Iterable[str]) -> tuple[str, ...]:
    return tuple(os.path.abspath(os.path.expanduser(trim(path))) for path in paths)


def _is_set(name: str, variables: Variables) -> bool:
    try:
        return bool(click.BOOL(variables.others.get(name) or False))
    except click.BadParameter as error:
        raise click.UsageError(f"{name}: expected true or false") from error


def _progress() -> AbstractContextManager[Meter]:
    from sos.cli.progress import TransferProgress  # Imported late: a node does not need it.

    return TransferProgress()
