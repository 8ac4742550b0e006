"""`sos backup list`."""

from __future__ import annotations

import json
from typing import Any

import click

from sos.cli.options import TRIMMED, fail
from sos.cli.tool_runner import run_tool
from sos.cli.transfer.backup_options import destination_options, open_repository
from sos.s3.protocol.dates import format_iso_ms
from sos.tools.backup.errors import DamagedFile
from sos.tools.backup.inventory import Manifests, read_manifests
from sos.tools.backup.manifest import Manifest
from sos.tools.backup.repository import DAMAGED
from sos.tools.transfer.meter import format_bytes


@click.command("list")
@click.argument("location", metavar="DEST", type=TRIMMED)
@destination_options
@click.option("--json", "as_json", is_flag=True, help="Print the backups as JSON.")
def list_backups(
    location: str, endpoint: str | None, passphrase_file: str | None, as_json: bool
) -> None:
    """Show the finished backups in DEST, oldest first.

    A backup is marked as incomplete if the cluster could not supply some of its blobs.
    The exit code is 1 if the description of a backup is damaged.
    """
    manifests = run_tool(_read(location, endpoint, passphrase_file))
    intact = [each for each in manifests.values() if isinstance(each, Manifest)]
    if as_json:
        click.echo(json.dumps([_as_json(manifest) for manifest in intact], indent=2))
    elif intact:
        heading = (
            "id",
            "taken (UTC)",
            "index",
            "buckets",
            "objects",
            "size",
            "added",
            "master key",
            "",
        )
        lines = [heading, *map(_cells, intact)]
        widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
        for line in lines:
            click.echo("  ".join(map(str.ljust, line, widths)).rstrip())
    elif not manifests:
        click.echo("no complete backup: `sos backup create` resumes an interrupted one")
    if errors := [str(each) for each in manifests.values() if isinstance(each, DamagedFile)]:
        fail(f"{'; '.join(errors)}: run `sos backup verify`")


async def _read(location: str, endpoint: str | None, passphrase_file: str | None) -> Manifests:
    async with open_repository(location, endpoint, passphrase_file) as repository:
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
        format_iso_ms(manifest.created_ms).partition(".")[0].replace("T", " "),
        str(manifest.index),
        f"{manifest.bucket_count:,}",
        f"{manifest.object_count:,}",
        format_bytes(manifest.size_bytes),
        format_bytes(manifest.written_bytes),
        ",".join(manifest.master_key_ids) or "none",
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
