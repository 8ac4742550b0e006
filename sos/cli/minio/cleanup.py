"""`sos minio cleanup`: deletes the files of MinIO that a conversion has copied into the store."""

import os
import sys
from contextlib import suppress
from pathlib import Path

import click

from sos.admin.client import AdminUnreachable
from sos.base.errors import StartRefused
from sos.base.reporting.log_text import printable
from sos.base.text.units import format_bytes, format_count
from sos.cli.confirmation import confirm
from sos.cli.credentials import root_secret
from sos.cli.target.directories import cluster_of, is_listening
from sos.cli.target.resolver import Target, cluster_at
from sos.config.addresses_file import read_addresses
from sos.config.drive_paths import store_of
from sos.tools.movers.conversion import state
from sos.tools.movers.conversion.cleanup import Cleanup, ConvertedStore
from sos.tools.movers.conversion.request import Request
from sos.tools.movers.conversion.source import RunningStore
from sos.tools.movers.conversion.watch import MinioWatch
from sos.tools.transfer.runner import arm_failpoints

assert sys.platform == "linux"


def clean_up(request: Request, *, dry_run: bool) -> None:
    def show_kept(path: Path, reason: str) -> None:
        click.echo(printable(f"{'would keep' if dry_run else 'kept'} {path}: {reason}"))

    MinioWatch(request)  # This raises StartRefused if MinIO runs on the drives.
    store = _find_store(request)
    cleanup = Cleanup(request, store, show_kept, dry_run=dry_run)
    if not dry_run:
        confirm(
            "Delete MinIO's files of everything that SOS has copied? That ends the way back.",
            place=" ".join(request.sources),
        )
    arm_failpoints()
    totals = cleanup.run()
    for path, reason in totals.absent_drives.items():
        click.echo(
            printable(f"{'would not clean' if dry_run else 'not cleaned'} {path}: it {reason}")
        )
    deleted = f"{format_count(totals.deleted_count, 'file')} ({format_bytes(totals.deleted_bytes)})"
    kept = format_count(totals.kept_count, "item")
    if dry_run:
        click.echo(f"A cleanup would delete {deleted}, and keep {kept}.")
    else:
        click.echo(f"Deleted {deleted}, and kept {kept}.")
    if totals.kept_count:
        click.echo("The items that are listed above may hold the only copy of their content.")
    if totals.absent_drives:
        click.echo(
            f"These numbers leave out {format_count(len(totals.absent_drives), 'drive')}, listed "
            "above. If one is not mounted, mount it and run the cleanup again."
        )


def _find_store(request: Request) -> ConvertedStore:
    """Return the one store whose conversion has finished on these drives. Raises: StartRefused.

    The cleanup deletes MinIO's files because this store has their content, so there must be no
    doubt which store it is.
    """
    for path in request.stores:
        if os.path.isdir(path) and not os.access(path, os.R_OK | os.X_OK):
            raise StartRefused(f"cannot read {path!r}: run the cleanup as the server's user")
    states = {volume: state.read_state(volume) for volume in request.volumes}
    clusters = {volume: found for volume in states if (found := cluster_of(store_of(volume)))}
    volumes = [volume for volume in state.finished_drives(states) if volume in clusters]
    if not volumes:
        raise StartRefused(
            "these drives hold no store whose conversion has finished, so nothing was deleted: "
            "give the drives on which `sos minio server` serves, with its --convert-from if any"
        )
    if len(set(clusters.values())) > 1:
        raise StartRefused("these drives belong to different stores: give the drives of one store")
    cluster_id = clusters[volumes[0]]
    candidates = (_running_store(store_of(volume), cluster_id) for volume in volumes)
    running = next(filter(None, candidates), None)
    return ConvertedStore(volumes=volumes, cluster_id=cluster_id, running=running)


def _running_store(data: str, cluster_id: str) -> RunningStore | None:
    """Return the store in the directory ``data``, or None if its node does not run.

    The address comes only from the directory. SOS_ADMIN or SOS_DATA could name another store, whose
    objects would then count as proof that MinIO's files were copied.
    """
    node = read_addresses(data)
    if node is None or not is_listening(data):
        return None
    target = Target(
        admin_flags=(node.admin_url,), data_flag=data, ca=None, token_file=None, uses_sos_data=False
    )
    with suppress(AdminUnreachable):  # Another program may have taken the port.
        # ``cluster_at`` returns None if the node accepts none of the keys. The cleanup's first
        # request then fails, and says which key is missing.
        if cluster_at(target.admins[0]) in (cluster_id, None):
            return RunningStore(target.admins[0], root_secret(data))
    return None
