"""The arguments with which `sos minio server`, `plan` and `cleanup` name a volume."""

import os
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from copy import deepcopy
from typing import Any, Final

import click

from sos.base.errors import ConfigProblems
from sos.base.text.text_input import trim
from sos.cli.minio import other_flags
from sos.cli.minio.host_urls import S3_PORT_DEFAULT, drives_by_host
from sos.cli.minio.kms_keys import decryption_keys
from sos.cli.minio_variables import Variables, root_login
from sos.config.drive_paths import expand_paths
from sos.host.shell import split_words
from sos.tools.movers.conversion.request import Request
from sos.tools.transfer.meter import Meter
lazy from sos.cli.progress import TransferProgress  # A node does not need it.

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
    """Return the request for a conversion, a plan or a cleanup. Raises: ConfigProblems.

    Each of ``switches`` is on if its flag or its SOS_* variable is set.
    """
    if not all(map(trim, convert_from)):
        variables.fail("--convert-from is empty: give a drive of MinIO")
    try:
        sources = expand_paths(filter(trim, convert_from))
    except ConfigProblems as error:
        variables.fail(str(error))
        sources = []
    switches = {
        name: _is_set(f"SOS_{name.upper()}", variables) or on for name, on in switches.items()
    }
    minio_variables = dict(variables.unused)
    variables = deepcopy(variables)  # Reading a variable marks it as used, so read from a copy.
    user, password = map(trim, root_login(variables))
    return Request(
        volumes=_absolute(paths),
        sources=_absolute(sources or paths),
        root_user=user or trim(variables.others.get("SOS_ROOT_ACCESS_KEY", "")),
        root_login=password and f"{user}:{password}",
        kms_key=decryption_keys(variables),
        progress=_progress,
        minio_variables=minio_variables,
        carried_settings={},  # A start adds them once it has read the drives.
        **switches,
    )


def with_options(
    server: click.Command, given: Mapping[str, Any], variables: Variables
) -> dict[str, Any]:
    """Complete the parameters ``given`` with the flags and drives of ``server`` in MINIO_OPTS."""
    try:
        words = other_flags.from_go_syntax(split_words(variables.take("OPTS")))
        options = server.make_context("server", words).params
    except (ValueError, click.UsageError) as error:
        variables.fail(f"MINIO_OPTS: {error}")
        return dict(given)
    return {name: given[name] or options[name] for name in given}


def named_volumes(directories: Sequence[str], variables: Variables) -> tuple[str, ...]:
    """Return the directories or URLs of the command line, or else those of MINIO_VOLUMES."""
    listed = variables.take("VOLUMES").split()
    return tuple(directories or listed)


def are_urls(volumes: Iterable[str]) -> bool:
    return any("://" in volume for volume in volumes)


def given_request(
    server: click.Command, directories: Sequence[str], convert_from: Sequence[str]
) -> Request:
    """Return the request of a cleanup. All its directories must exist."""
    variables = Variables(os.environ)
    variables.export_file()
    given = {"directories": directories, "convert_from": convert_from}
    given = with_options(server, given, variables)
    volumes = named_volumes(given["directories"], variables)
    if are_urls(volumes):
        volumes, *others = map(tuple, drives_by_host(volumes, S3_PORT_DEFAULT).values())
        if others:
            raise click.UsageError(
                "these URLs name several hosts, whose volumes SOS does not convert, so there is "
                "nothing to clean up: copy the data with `sos import`, and verify it (see "
                "`sos help import`)"
            )
    paths = expand_paths(volumes)
    if not paths or not all(map(trim, paths)):
        raise click.UsageError("give the drives of `sos minio server`, as in /data")
    request = make_request(paths, given["convert_from"], variables)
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
    except click.BadParameter:
        variables.fail(f"{name}: expected true or false")
        return False


def _progress() -> AbstractContextManager[Meter]:
    return TransferProgress()
