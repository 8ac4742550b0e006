"""The commands of `sos minio`. `server` accepts the command line of MinIO's server."""

import os
import sys
from collections.abc import Callable
from typing import Any, Final

import click

from sos import __version__
from sos.cli.minio import other_flags
from sos.cli.minio.volumes import (
    convert_from_option,
    directories_argument,
    given_request,
)
from sos.cli.minio_variables import Variables, root_login
from sos.cli.verbs import Verbs
from sos.host.platform import require_linux
lazy from sos.cli.minio.start import read_start

_Callback = Callable[..., None]


class _GoFlags(Verbs):
    """Also accepts long flags with one dash, and flags before the command, as MinIO does."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        args = other_flags.from_go_syntax(args)
        for verb in ("server", "plan"):
            if verb in args and args[0] not in self.commands:
                args.insert(0, args.pop(args.index(verb)))
        return super().parse_args(ctx, args)


@click.group(cls=_GoFlags, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, "--version", "-v", prog_name="sos")
def minio() -> None:
    """Run a node with MinIO's command line and variables."""


_START_PARAMETERS: Final = (
    directories_argument,
    click.option("--address", metavar="[HOST]:PORT", help="The S3 address. [default: :9000]"),
    click.option(
        "--console-address",
        metavar="[HOST]:PORT",
        help="The address of the console and the admin port. Allows sign-in over plain HTTP, and "
        "protects the status and metrics. [default: 127.0.0.1:9400, with neither effect]",
    ),
    click.option(
        "--certs-dir",
        "-S",
        metavar="DIR",
        help="Serve HTTPS with public.crt and private.key from here. [default: ~/.minio/certs]",
    ),
    click.option(
        "--config-dir", "-C", metavar="DIR", help="Make DIR/certs the default --certs-dir."
    ),
    click.option("--anonymous", is_flag=True, help="Do not log requests, as with --quiet."),
    click.option(
        "--single-process",
        is_flag=True,
        help="Run the node in one process, as `sos serve` can. Variable: SOS_SINGLE_PROCESS.",
    ),
    click.option("--quiet", is_flag=True, help="Log only warnings and errors."),
    convert_from_option,
    click.option(
        "--accept-lost-settings",
        is_flag=True,
        help="Convert a MinIO volume without the settings and identities that cannot be carried "
        "over. Variable: SOS_ACCEPT_LOST_SETTINGS.",
    ),
    click.option(
        "--accept-loss",
        is_flag=True,
        help="Convert a MinIO volume without the data and the settings that cannot be carried "
        "over. Variable: SOS_ACCEPT_LOSS.",
    ),
    click.option(
        "--ignore-minio-writes",
        is_flag=True,
        help="Serve a converted volume without what MinIO has written to it since. "
        "Variable: SOS_IGNORE_MINIO_WRITES.",
    ),
)


def _start_parameters(function: _Callback) -> _Callback:
    """Declare what `server` and `plan` both accept."""
    for declare in reversed(_START_PARAMETERS):
        function = declare(function)
    return function


@minio.command(params=other_flags.options())
@_start_parameters
@click.option("--json", is_flag=True, help="Log JSON lines, also on a terminal.")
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
    raise SystemExit(read_start(server, given).run())


@minio.command(params=other_flags.options())
@_start_parameters
@click.option("--json", is_flag=True, help="Print the plan as one JSON object.")
def plan(**given: Any) -> None:  # noqa: ANN401
    """Show what `sos minio server` would convert, lose, ignore, warn about and refuse.

    Give the server's flags, variables and drives. The command writes only to TMPDIR. MinIO may keep
    serving, and the plan is then an estimate. It exits with 1 if a conversion would stop for a loss
    or for lack of space, and with 2 if anything else would keep the start from serving, or if it
    would create an empty store.
    """
    require_linux("`sos minio plan`")
    if sys.platform == "linux":
        from sos.cli.minio.plan import show_plan

        raise SystemExit(show_plan(server, given))


@minio.command("root-keys")
def root_keys() -> None:
    """Print the root user and the password that MinIO's variables give, one on each line.

    `mc alias set` reads them in this form from its standard input.
    """
    click.echo("\n".join(root_login(Variables(os.environ))))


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

        clean_up(given_request(server, directories, convert_from), dry_run=dry_run)
