"""`sos backup verify`."""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import AsyncExitStack
from dataclasses import asdict
from functools import partial

import click

from sos.base.log_text import printable
from sos.cli.options import TRIMMED, fail
from sos.cli.progress import TransferProgress
from sos.cli.tool_runner import run_tool
from sos.cli.transfer.backup_options import destination_options, open_repository
from sos.tools.backup.damaged_objects import DamagedObject
from sos.tools.backup.verify import Verification, verify_backups
from sos.tools.transfer.locks import LockKind, hold_lock
from sos.tools.transfer.meter import format_bytes


@click.command()
@click.argument("location", metavar="DEST", type=TRIMMED)
@click.option("--backup", "backup_id", metavar="ID", type=TRIMMED, help="Verify only this backup.")
@destination_options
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
            repository = await enter(open_repository(location, endpoint, passphrase_file))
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
    return f"damaged object: {damaged.bucket}/{printable(damaged.key)} ({'; '.join(details)})"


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
