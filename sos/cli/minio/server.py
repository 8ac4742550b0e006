"""The commands of `sos minio`. `server` accepts the command line of MinIO's server."""

from __future__ import annotations

import os
import sys
from copy import deepcopy
from dataclasses import replace
from typing import Any, Final, NoReturn

import click

from sos import __version__
from sos.cli.minio import other_flags
from sos.cli.minio.distributed import HostList
from sos.cli.minio.translation import ServerFlags, data_directories, translate
from sos.cli.minio.variables import Variables
from sos.cli.minio.volumes import (
    SWITCHES,
    convert_from_option,
    directories_argument,
    given_request,
    make_request,
)
from sos.config.model import Config
from sos.host.platform import require_linux
from sos.host.shell import split_words

_PORT_FLAGS: Final = {
    "s3": "--address",
    "admin": "--console-address",
    "node": "SOS_LISTEN",
    "blob": "SOS_BLOB_LISTEN",
}


class _GoFlags(click.Group):
    """Also accepts long flags with one dash, and flags before `server`, as MinIO does."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        args = other_flags.from_go_syntax(args)
        if "server" in args and args[0] not in self.commands:
            args.insert(0, args.pop(args.index("server")))
        return super().parse_args(ctx, args)


@click.group(cls=_GoFlags, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, "--version", "-v", prog_name="sos")
def minio() -> None:
    """Run a node with MinIO's command line and variables."""


@minio.command(params=other_flags.options())
@directories_argument
@click.option("--address", metavar="[HOST]:PORT", help="The S3 address. [default: :9000]")
@click.option(
    "--console-address",
    metavar="[HOST]:PORT",
    help="The address of the console and the admin port. Allows sign-in over plain HTTP, and "
    "protects the status and metrics. [default: 127.0.0.1:9400, with neither effect]",
)
@click.option(
    "--certs-dir",
    "-S",
    metavar="DIR",
    help="Serve HTTPS with public.crt and private.key from here. [default: ~/.minio/certs]",
)
@click.option("--config-dir", "-C", metavar="DIR", help="Make DIR/certs the default --certs-dir.")
@click.option("--anonymous", is_flag=True, help="Do not log requests, as with --quiet.")
@click.option(
    "--single-process",
    is_flag=True,
    help="Run the node in one process, as `sos serve` can. Variable: SOS_SINGLE_PROCESS.",
)
@click.option("--quiet", is_flag=True, help="Log only warnings and errors.")
@click.option("--json", is_flag=True, help="Log JSON lines, also on a terminal.")
@convert_from_option
@click.option(
    "--accept-lost-settings",
    is_flag=True,
    help="Convert a MinIO volume without the settings and identities that cannot be carried over. "
    "Variable: SOS_ACCEPT_LOST_SETTINGS.",
)
@click.option(
    "--accept-loss",
    is_flag=True,
    help="Convert a MinIO volume without the data and the settings that cannot be carried over. "
    "Variable: SOS_ACCEPT_LOSS.",
)
@click.option(
    "--ignore-minio-writes",
    is_flag=True,
    help="Serve a converted volume without what MinIO has written to it since. "
    "Variable: SOS_IGNORE_MINIO_WRITES.",
)
def server(**given: Any) -> None:  # noqa: ANN401
    """Run one node in MinIO mode that keeps its data in DIR, or one for each of several drives.

    A volume of MinIO is converted at the first start, into DIR/.sos. Its files stay unchanged.
    See `sos minio plan` and `sos minio cleanup`.

    URLs such as http://minio{1...4}/data{1...2} form a cluster with a node on each host.
    The first five hosts vote.

    The flags of `sos serve` are refused, so use their variables. For example, a second node on
    one machine needs SOS_LISTEN, because the first uses 127.0.0.1:9300.

    MINIO_ROOT_USER and MINIO_ROOT_PASSWORD are required. The manual's reference lists
    the other variables.
    """
    variables = Variables(os.environ)
    try:
        words = other_flags.from_go_syntax(split_words(variables.take("OPTS")))
        options = server.make_context("server", words).params
    except (ValueError, click.UsageError) as error:
        raise click.UsageError(f"MINIO_OPTS: {error}") from error
    given = {name: given[name] or options[name] for name in given}
    switches = {name: given.pop(name) for name in SWITCHES}
    convert_from = given.pop("convert_from")
    if given.pop("single_process"):
        variables.others["SOS_SINGLE_PROCESS"] = "true"
    other_flags.report(given, variables)
    flags = ServerFlags(**given)
    volumes = flags.directories or tuple(variables.take("VOLUMES").split())
    flags = replace(flags, directories=volumes)
    if any("://" in volume for volume in volumes):
        listed = HostList(volumes, flags, variables)
        if len(listed.hosts) > 1 and convert_from:
            raise click.UsageError("--convert-from needs a store on one host: give directories")
        if len(listed.hosts) > 1:
            _serve_node(listed.member_config())
        flags = listed.local_flags

    def settings(path: str) -> Config:
        return translate(replace(flags, directories=(path,)), deepcopy(variables))

    from sos.tools.conversion.start import serve_volumes

    paths = data_directories(flags, variables)
    request = make_request(paths, convert_from, variables, **switches)
    raise SystemExit(serve_volumes(paths, request, settings, _PORT_FLAGS))


@minio.command()
@directories_argument
@convert_from_option
@click.option("--json", "as_json", is_flag=True, help="Print the plan as one JSON object.")
def plan(directories: tuple[str, ...], convert_from: tuple[str, ...], as_json: bool) -> None:
    """Show what the conversion of a MinIO volume would carry, change, lose and leave alone.

    Give all drives, and set the server's MINIO_* variables. The command writes only to TMPDIR,
    and gives an estimate while MinIO serves. It exits with 1 if a start would stop for a loss or
    for lack of space.
    """
    require_linux("`sos minio plan`")
    if sys.platform == "linux":
        from sos.cli.minio.plan import show_plan

        if not show_plan(given_request(directories, convert_from), as_json=as_json):
            raise SystemExit(1)


@minio.command()
@directories_argument
@convert_from_option
@click.option("--dry-run", is_flag=True, help="List what would stay, and delete nothing.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def cleanup(
    directories: tuple[str, ...], convert_from: tuple[str, ...], dry_run: bool, yes: bool
) -> None:
    """Delete the files of MinIO that a conversion has copied and verified.

    All other files stay, and are listed. So does .minio.sys while anything is not carried. MinIO
    must be stopped. SOS may serve meanwhile, and its copies are read first. After an
    interruption, run the command again.
    """
    del yes  # The question reads it from the context.
    require_linux("`sos minio cleanup`")
    if sys.platform == "linux":
        from sos.cli.minio.cleanup import clean_up

        clean_up(given_request(directories, convert_from), dry_run=dry_run)


def _serve_node(config: Config) -> NoReturn:
    from sos.node.modes import serve

    raise SystemExit(serve(config, _PORT_FLAGS))
