"""`sos backup`: the group of commands that make and maintain backups."""

import json
from collections.abc import Iterable
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

import click
from msgspec.structs import asdict

from sos.base.names.snapshot_names import history_note
from sos.base.reporting.log_text import printable
from sos.base.text.times import format_time
from sos.base.text.units import format_bytes
from sos.cli.confirmation import confirm, yes_option
from sos.cli.options import TRIMMED, fail
from sos.cli.progress import TransferProgress
from sos.cli.quantities import Count, Timespan
from sos.cli.repetition import one_value_option
from sos.cli.target.profile import profile_option
from sos.cli.tool_runner import run_tool
from sos.cli.transfer.backup_create import create
from sos.cli.transfer.backup_options import destination_options, open_repository, read_passphrase
from sos.cli.verbs import Verbs
from sos.tools.movers.backup.damaged_objects import DamagedObject
from sos.tools.movers.backup.errors import DamagedFile
from sos.tools.movers.backup.inventory import Manifests, read_manifests
from sos.tools.movers.backup.manifest import Manifest
from sos.tools.movers.backup.prune import PruneSummary, prune_backups
from sos.tools.movers.backup.repository import DAMAGED
from sos.tools.movers.backup.retention import Retention
from sos.tools.movers.backup.verify import Verification, verify_backups
from sos.tools.transfer.locks import WAIT_S_DEFAULT, LockKind, hold_lock


@click.group(short_help="Create, list, verify and prune backups.", cls=Verbs)
def backup() -> None:
    """Back up the whole cluster while it serves, and maintain the backups.

    DEST is a directory or s3://BUCKET/PREFIX. `sos restore` reads it.
    """


backup.add_command(create)


@backup.command("list")
@click.argument("location", metavar="DEST", type=TRIMMED)
@destination_options
@profile_option
@click.option("--json", "as_json", is_flag=True, help="Print the backups as JSON.")
def list_backups(
    location: str, endpoint: str | None, passphrase_file: str | None, as_json: bool
) -> None:
    """Show the finished backups in DEST, oldest first.

    A backup is marked as incomplete if the cluster could not supply some of its blobs.
    The exit code is 1 if the description of a backup is damaged.
    """
    manifests = run_tool(_read(location, endpoint, passphrase_file))
    intact = [manifest for manifest in manifests.values() if isinstance(manifest, Manifest)]
    if as_json:
        click.echo(json.dumps([_as_json(manifest) for manifest in intact], indent=2))
    elif intact:
        heading = (
            "id",
            "taken",
            "index",
            "buckets",
            "objects",
            "size",
            "added",
            "master key",
            "cluster",
            "",
        )
        lines = [heading, *map(_cells, intact)]
        widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
        for line in lines:
            click.echo("  ".join(map(str.ljust, line, widths, strict=True)).rstrip())
    elif not manifests:
        click.echo("no complete backup: `sos backup create` resumes an interrupted one")
    if errors := [
        str(manifest) for manifest in manifests.values() if isinstance(manifest, DamagedFile)
    ]:
        fail(f"{'; '.join(errors)}: run `sos backup verify`")


async def _read(location: str, endpoint: str | None, passphrase_file: str | None) -> Manifests:
    async with open_repository(location, endpoint, read_passphrase(passphrase_file)) as repository:
        manifests = await read_manifests(repository, await repository.backup_ids())
        if damaged := [file async for file in repository.files(DAMAGED)]:
            click.echo(
                f"sos: warning: damage was found in {len(damaged):,} of the packs:"
                " `sos backup verify` names the affected backups",
                err=True,
            )
        # This command takes no lock, so a prune may have removed some backups meanwhile.
        remaining = set(await repository.backup_ids())
        return {id_: manifest for id_, manifest in manifests.items() if id_ in remaining}


def _cells(manifest: Manifest) -> tuple[str, ...]:
    return (
        manifest.backup_id,
        format_time(manifest.created_ms),
        str(manifest.index),
        f"{manifest.bucket_count:,}",
        f"{manifest.object_count:,}",
        format_bytes(manifest.size_bytes),
        format_bytes(manifest.written_bytes),
        ",".join(manifest.master_key_ids) or "none",
        manifest.cluster_id,
        f"INCOMPLETE: lacks {manifest.lost_count:,} of its blobs" if manifest.lost_count else "",
    )


def _as_json(manifest: Manifest) -> dict[str, Any]:
    return {
        "id": manifest.backup_id,
        "created_ms": manifest.created_ms,
        "cluster_id": manifest.cluster_id,
        "index": manifest.index,
        "sos_version": manifest.sos_version,
        "bucket_count": manifest.bucket_count,
        "object_count": manifest.object_count,
        "size_bytes": manifest.size_bytes,
        "blob_count": manifest.body_count,
        "lost_blob_count": manifest.lost_count,
        "written_bytes": manifest.written_bytes,
        "master_key_ids": manifest.master_key_ids,
    }


@backup.command()
@click.argument("location", metavar="DEST", type=TRIMMED)
@click.option("--backup", "backup_id", metavar="ID", type=TRIMMED, help="Verify only this backup.")
@destination_options
@profile_option
@click.option("--json", "as_json", is_flag=True, help="Print the findings as JSON.")
def verify(
    location: str,
    backup_id: str | None,
    endpoint: str | None,
    passphrase_file: str | None,
    as_json: bool,
) -> None:
    """Read all of DEST, and name what could not be restored.

    The exit code is 1 if anything is damaged. Damaged files are noted in DEST, unless it is
    read-only, and the next backup sends their content again.
    """

    async def run() -> None:
        async with AsyncExitStack() as stack:
            enter = stack.enter_async_context
            repository = await enter(
                open_repository(location, endpoint, read_passphrase(passphrase_file))
            )
            on_wait = partial(click.echo, err=True)
            lock = await enter(hold_lock(repository.destination, LockKind.READ, on_wait=on_wait))
            with TransferProgress() as meter:
                result = await enter(verify_backups(repository, lock, backup_id, meter))
            (_print_json if as_json else _print_text)(result)
            if not result.is_intact:
                fail(_advice(result))

    run_tool(run())


def _print_text(result: Verification) -> None:
    has_files = False
    for name in result.damaged_files():
        click.echo(f"damaged file: {name}")
        has_files = True
    for damaged in result.objects:
        click.echo(_describe(damaged))
    for backup_id, cause in sorted(result.damaged_backups.items()):
        click.echo(f"damaged backup {backup_id}: {cause}")
    if has_files and result.is_intact:
        click.echo("no backup needs the damaged data: `sos backup prune` removes it")
    intact_count = len(result.backups) - len(result.damaged_backups)
    click.echo(
        f"{intact_count} of {len(result.backups)} backups can be restored in full;"
        f" read {format_bytes(result.read_bytes)}"
    )


def _describe(damaged: DamagedObject) -> str:
    details = [f"version {damaged.version_id}" if damaged.version_id else "unfinished upload"]
    if damaged.parts:
        details.append(f"part {', '.join(map(str, damaged.parts))}")
    details.append(f"in backup {', '.join(damaged.backups)}")
    name = printable(f"{damaged.bucket}/{damaged.key}{history_note(damaged.snapshots)}")
    return f"damaged object: {name} ({'; '.join(details)})"


def _print_json(result: Verification) -> None:
    """Print one JSON document, without holding its lists in memory."""
    head = {
        "is_intact": result.is_intact,
        "backups": result.backups,
        "damaged_backups": result.damaged_backups,
        "read_bytes": result.read_bytes,
        "is_recorded": result.is_recorded,
    }
    click.echo(json.dumps(head, indent=2).removesuffix("\n}"), nl=False)
    _print_list("damaged_files", result.damaged_files())
    _print_list("damaged_objects", map(asdict, result.objects))
    click.echo("\n}")


def _print_list(name: str, items: Iterable[object]) -> None:
    click.echo(f',\n  "{name}": [', nl=False)
    separator = ""
    for item in items:
        click.echo(f"{separator}\n    {json.dumps(item)}", nl=False)
        separator = ","
    click.echo("\n  ]" if separator else "]", nl=False)


def _advice(result: Verification) -> str:
    if not result.is_recorded:
        return (
            "found damage, but cannot note it in a read-only or full destination: verify again with"
            " write access, so that the next backup replaces the damaged files"
        )
    if not result.damaged_backups:
        return "found damage that affects no backup: check the storage, and run `sos backup prune`"
    return "found damage: run `sos backup create`, which sends again what the cluster still has"


@backup.command()
@click.argument("location", metavar="DEST", type=TRIMMED)
@one_value_option("--keep-last", metavar="N", type=Count(0), help="Keep the N newest backups.")
@one_value_option(
    "--keep-daily",
    metavar="N",
    type=Count(0),
    help="Keep the last backup of each of the N latest days (UTC) that have one.",
)
@click.option("--dry-run", is_flag=True, help="Only show what would be removed.")
@click.option(
    "--wait",
    "wait_s",
    metavar="SECONDS",
    type=Timespan(0, 10**9),
    default=int(WAIT_S_DEFAULT),
    show_default=True,
    help="How long to wait for a backup, restore or verification that uses DEST.",
)
@destination_options
@profile_option
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
@yes_option
def prune(
    location: str,
    keep_last: int | None,
    keep_daily: int | None,
    dry_run: bool,
    wait_s: float,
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
    passphrase = read_passphrase(passphrase_file)  # The file may be a pipe, so it is read once.

    async def run(*, is_dry_run: bool) -> PruneSummary:
        kind = LockKind.READ if is_dry_run else LockKind.PRUNE
        on_wait = partial(click.echo, err=True)
        async with (
            open_repository(location, endpoint, passphrase) as repository,
            hold_lock(repository.destination, kind, wait_s=wait_s, on_wait=on_wait) as lock,
        ):
            with TransferProgress() as meter:
                return await prune_backups(
                    repository, lock, retention, meter, is_dry_run=is_dry_run
                )

    def question() -> str | None:
        plan = run_tool(run(is_dry_run=True))
        if not plan.removed:
            return None
        return (
            f"Permanently delete {len(plan.removed):,} backup(s) with "
            f"{format_bytes(plan.freed_bytes + plan.retained_bytes)}, and keep {len(plan.kept):,}?"
        )

    if not dry_run:
        confirm(question, place=f"the backups in {location}")
    summary = run_tool(
        run(is_dry_run=dry_run), interrupted="interrupted: the next prune frees the remaining space"
    )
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
