"""`sos serve` and `sos config check`. The node is imported late, so that --help starts fast."""

from functools import partial

import click

from sos.cli.node_options import NodeCommand, given_flags, node_options
from sos.cli.verbs import Verbs
from sos.config.drive_paths import expand_paths
from sos.config.model import Config
from sos.config.rendering import describe
from sos.host.imports import preload
lazy from sos.config.loader import load
lazy from sos.node import modes
lazy from sos.node.modes import check_drives


@click.command(cls=NodeCommand)
@node_options
def serve(config_file: str | None, **flags: tuple[str, ...]) -> None:
    """Run one node that keeps its data in DIR, which is the same as --data.

    Without flags, this is a single node with S3 on port 9000 and the web console on port 9400. Its
    first start writes the root keys to DIR/root-keys, and generates them unless
    SOS_ROOT_ACCESS_KEY and SOS_ROOT_SECRET_KEY are set.

    With a DIR on each of three or more drives, the store survives the loss of any drive.

    Each flag can also be set as an SOS_* variable or in the TOML file. `sos config check` prints
    that file. A flag that takes true|false means true if it has no value.
    """
    load = partial(_load, config_file, flags)
    preload(["sos.node.modes"])
    if len(paths := expand_paths(flags["directories"])) > 1:
        raise SystemExit(modes.serve_drives(paths, load))
    raise SystemExit(modes.serve(load(*paths)))


@click.group(cls=Verbs)
def config() -> None:
    """Inspect a node's configuration."""


@config.command("check", cls=NodeCommand)
@node_options
def config_check(config_file: str | None, **flags: tuple[str, ...]) -> None:
    """Check the settings and print them as TOML, without secrets."""
    load = partial(_load, config_file, flags)
    if len(paths := expand_paths(flags["directories"])) > 1:
        checked = check_drives(paths, load)
    else:
        checked = load(*paths)
    click.echo(describe(checked))


def _load(file: str | None, flags: dict[str, tuple[str, ...]], *directory: str) -> Config:
    return load(given_flags(flags | {"directories": directory}), file=file)
