"""`sos backup`: the group of commands that make and maintain backups."""

from __future__ import annotations

import click

from sos.cli.transfer.backup_create import create
from sos.cli.transfer.backup_list import list_backups
from sos.cli.transfer.backup_prune import prune
from sos.cli.transfer.backup_verify import verify


@click.group(short_help="Create, list, verify and prune backups.")
def backup() -> None:
    """Back up the whole cluster while it serves, and maintain the backups.

    DEST is a directory or s3://BUCKET/PREFIX. `sos restore` reads it.
    """


backup.add_command(create)
backup.add_command(list_backups)
backup.add_command(verify)
backup.add_command(prune)
