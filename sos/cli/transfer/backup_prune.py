"""`sos backup prune`."""

from __future__ import annotations

import json
from dataclasses import asdict
from functools import partial

import click

from sos.cli.options import TRIMMED
from sos.cli.progress import TransferProgress
from sos.cli.tool_runner import run_tool
from sos.cli.transfer.backup_options import destination_options, open_repository
from sos.tools.backup.prune import PruneSummary, prune_backups
from sos.tools.backup.retention import Retention
from sos.tools.transfer.locks import WAIT_S_DEFAULT, LockKind, hold_lock
from sos.tools.transfer.meter import format_bytes


@click.command()
@click.argument("location", metavar="DEST", type=TRIMMED)
@click.option("--keep-last", metavar="N", type=click.IntRange(0), help="Keep the N newest backups.")
@click.option(
    "--keep-daily",
    metavar="N",
    type=click.IntRange(0),
    help="Keep the last backup of each of the N latest days (UTC) that have one.",
)
@click.option("--dry-run", is_flag=True, help="Only show what would be removed.")
@click.option(
    "--wait",
    "wait_s",
    metavar="SECONDS",
    type=click.IntRange(0, 10**9),
    default=int(WAIT_S_DEFAULT),
    show_default=True,
    help="How long to wait for a backup, restore or verification that uses DEST.",
)
@destination_options
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
def prune(
    location: str,
    keep_last: int | None,
    keep_daily: int | None,
    dry_run: bool,
    wait_s: int,
    endpoint: str | None,
    passphrase_file: str | None,
    as_json: bool,
) -> None:
    """Remove old backups from DEST, and free their space.

    A backup stays if either rule keeps it, and the newest always stays. The rules apply separately
    to a cluster and to each cluster restored from it. It is safe to interrupt the command, and to
    run it beside others.
    """
    if not keep_last and not keep_daily:
        raise click.UsageError("give --keep-last or --keep-daily with a number above 0")
    retention = Retention(last=keep_last or 0, daily=keep_daily or 0)
    kind = LockKind.READ if dry_run else LockKind.PRUNE

    async def run() -> PruneSummary:
        on_wait = partial(click.echo, err=True)
        async with (
            open_repository(location, endpoint, passphrase_file) as repository,
            hold_lock(repository.destination, kind, wait_s=wait_s, on_wait=on_wait) as lock,
        ):
            with TransferProgress() as meter:
                return await prune_backups(repository, lock, retention, meter, is_dry_run=dry_run)

    summary = run_tool(run(), interrupted="interrupted: the next prune frees the remaining space")
    for warning in summary.warnings:
        click.echo(f"sos: warning: {warning}", err=True)
    if as_json:
        click.echo(json.dumps({"is_dry_run": dry_run, **asdict(summary)}, indent=2))
        return
    removed, kept, freed = (
        ("would remove", "would keep", "free") if dry_run else ("removed", "kept", "freed")
    )
    for backup_id in summary.removed:
        click.echo(f"{removed} {backup_id}")
    total = len(summary.kept) + len(summary.removed)
    click.echo(
        f"{kept} {len(summary.kept)} of {total} backups and {freed}"
        f" {format_bytes(summary.freed_bytes)}"
    )
