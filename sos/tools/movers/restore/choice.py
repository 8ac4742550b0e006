"""Chooses the backup to restore. It never guesses between the backups of two clusters."""

from collections.abc import Awaitable, Callable

from sos.net.address import Address
from sos.tools.movers.backup.errors import BackupRefused, DamagedFile
from sos.tools.movers.backup.inventory import read_manifests
from sos.tools.movers.backup.manifest import Manifest, backup_number
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.restore.missing import read_status
from sos.tools.transfer.bulk_client import BulkClient


async def choose_backup(
    repository: Repository,
    *,
    backup_id: str | None,
    find_target: Callable[[], Awaitable[str]] | None = None,
) -> Manifest:
    """Return the named backup, or else the latest one of the only cluster or of the target.

    ``find_target`` returns the id of the running cluster that receives the data.

    Raises: BackupRefused, DamagedFile, SosError.
    """
    named = await repository.manifest(backup_id)
    if backup_id is not None:
        return named
    manifests = await read_manifests(repository, await repository.backup_ids())
    latest = {row.cluster_id: row for row in manifests.values() if isinstance(row, Manifest)}
    if len(latest) == 1:
        return named
    if find_target is None or (own := latest.get(await find_target())) is None:
        choices = ", ".join(f"{row.backup_id} of {cluster}" for cluster, row in latest.items())
        raise BackupRefused(
            f"{repository.destination.location} holds backups of {len(latest)} clusters: choose "
            f"one with --backup ID. The latest are {choices}. `sos backup list` shows them all"
        )
    for other_id, other in manifests.items():
        if isinstance(other, DamagedFile) and backup_number(other_id) > backup_number(
            own.backup_id
        ):
            raise other  # It may be the target's latest backup.
    return own


async def cluster_id_at(admin: Address, root_secret: str) -> str:
    """Return the id of the cluster at ``admin``, as its backups record it. Raises: SosError."""
    async with BulkClient(admin, root_secret) as bulk:
        return (await read_status(bulk)).cluster_id
