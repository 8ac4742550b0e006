"""`sos backup create`."""

import json
import time

import click

from sos.admin.client import for_terminal
from sos.base.names.snapshot_names import history_note
from sos.base.text.durations import approximate_duration
from sos.base.text.units import format_bytes
from sos.cli.credentials import data_option, root_secret
from sos.cli.options import TRIMMED, fail, warn
from sos.cli.progress import TransferProgress
from sos.cli.quantities import SIZE_LIMIT
from sos.cli.target.flags import admins_option
from sos.cli.target.profile import profile_flag
from sos.cli.tool_runner import run_tool
from sos.cli.transfer.backup_options import (
    PASSPHRASE_VARIABLE,
    destination_options,
    read_passphrase,
    warn_if_memory_is_short,
)
from sos.net.address import Address
from sos.tools.movers.backup.create import BackupRequest, BackupResult, create_backup
from sos.tools.movers.backup.damaged_objects import DamagedObject
from sos.tools.transfer.locations import open_destination


@click.command(short_help="Back up the whole cluster as it is at one instant.")
@click.argument("location", metavar="DEST", type=TRIMMED)
@admins_option
@data_option
@destination_options
@click.option(
    "--no-encryption", is_flag=True, help="Store objects and secret keys without encryption."
)
@click.option(
    "--bytes-s",
    metavar="SIZE",
    type=SIZE_LIMIT,
    default="0",
    help="Read at most this much per second from the cluster, such as 50MiB. [default: no limit]",
)
@click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")
def create(
    location: str,
    admins: tuple[Address, ...],
    data: str | None,
    endpoint: str | None,
    passphrase_file: str | None,
    no_encryption: bool,
    bytes_s: int,
    as_json: bool,
) -> None:
    """Back up all objects, versions, settings, accounts and keys to DEST, as of one instant.

    DEST is a directory or s3://BUCKET/PREFIX that is empty, or holds this cluster's backups. Only
    what DEST lacks is sent, so an interrupted backup resumes when you run the command again.

    The backup is encrypted with SOS_BACKUP_PASSPHRASE or --passphrase-file, and cannot be restored
    without that passphrase. The exit code is 1 if the cluster could not supply some objects.
    """
    request = BackupRequest(
        passphrase=_choose_passphrase(passphrase_file, no_encryption),
        admins=admins,
        root_secret=root_secret(data),
        bytes_s=bytes_s,
    )

    async def back_up() -> BackupResult:
        async with open_destination(
            location, endpoint=endpoint, profile=profile_flag()
        ) as destination:
            with TransferProgress() as meter:
                return await create_backup(destination, request, meter, warn)

    warn_if_memory_is_short()
    started = time.monotonic()
    result = run_tool(back_up(), interrupted="interrupted: run the backup again to resume it")
    elapsed_s = time.monotonic() - started
    click.echo(_as_json(result, elapsed_s) if as_json else _as_text(result, elapsed_s))
    if lost_count := result.manifest.lost_count:
        fail(
            f"backup {result.manifest.backup_id} lacks {lost_count:,} of its blobs, because no "
            "node could supply them: see `sos doctor`, then run the backup again; "
            "`sos backup verify` lists all affected objects"
        )


def _choose_passphrase(path: str | None, no_encryption: bool) -> str | None:
    passphrase = read_passphrase(path)
    if no_encryption and passphrase is not None:
        source = PASSPHRASE_VARIABLE if path is None else "--passphrase-file"
        fail(f"--no-encryption contradicts {source}: give only one", 2)
    if not no_encryption and passphrase is None:
        fail(
            f"a backup holds secret keys: set {PASSPHRASE_VARIABLE} or give --passphrase-file to "
            "encrypt it, or give --no-encryption",
            2,
        )
    return passphrase


def _as_json(result: BackupResult, elapsed_s: float) -> str:
    manifest = result.manifest
    document = {
        "id": manifest.backup_id,
        "created_ms": manifest.created_ms,
        "cluster_id": manifest.cluster_id,
        "index": manifest.index,
        "encrypted": result.is_encrypted,
        "master_key_ids": manifest.master_key_ids,
        "bucket_count": manifest.bucket_count,
        "object_count": manifest.object_count,
        "size_bytes": manifest.size_bytes,
        "blob_count": manifest.body_count,
        "new_blob_count": result.copied_count,
        "lost_blob_count": manifest.lost_count,
        "lost_objects": [
            {"bucket": lost.bucket, "key": lost.key, "version_id": lost.version_id}
            for lost in result.lost_objects
        ],
        "written_bytes": result.written_bytes,
        "elapsed_s": round(elapsed_s, 3),
    }
    return json.dumps(document, indent=2)


def _as_text(result: BackupResult, elapsed_s: float) -> str:
    manifest = result.manifest
    return "\n".join(
        [
            f"Backup {manifest.backup_id} at log index {manifest.index}, "
            f"{'encrypted' if result.is_encrypted else 'not encrypted'}",
            f"  buckets: {manifest.bucket_count:,}, objects: {manifest.object_count:,}, "
            f"size: {format_bytes(manifest.size_bytes)}",
            f"  written: {format_bytes(result.written_bytes)} in "
            f"{approximate_duration(elapsed_s)}, "
            f"new blobs: {result.copied_count:,} of {manifest.body_count:,}",
            *(f"  needs master key: {key_id}" for key_id in manifest.master_key_ids),
            *map(_describe_lost, result.lost_objects),
        ]
    )


def _describe_lost(lost: DamagedObject) -> str:
    version = f"version {lost.version_id}" if lost.version_id else "unfinished upload"
    where = history_note(lost.snapshots) or f" ({version})"
    return f"  lost: {lost.bucket}/{for_terminal(lost.key)}{where}"
