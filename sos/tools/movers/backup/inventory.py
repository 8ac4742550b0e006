"""What a destination's backups consist of: their manifests, and the bodies that their rows name."""

from collections.abc import AsyncIterator, Iterable
from typing import Final

from sos.catalog.schema import keys
from sos.catalog.schema.model import BlobId
from sos.tools.movers.backup.errors import DamagedFile
from sos.tools.movers.backup.manifest import Manifest, Run
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.backup.runs import Row, merge_runs

Manifests = dict[str, Manifest | DamagedFile]  # By backup id, oldest first.

# The start and the end of the row keys of blobs and inline bodies, whose tables are adjacent.
_BODY_KEY_RANGE: Final = (keys.BLOB, keys.behind(keys.INLINE))


async def read_manifests(repository: Repository, backup_ids: Iterable[str]) -> Manifests:
    """Map each id to its manifest, or to its error if it is damaged. Raises: NewerBackupFormat."""
    manifests: Manifests = {}
    for backup_id in backup_ids:
        try:
            manifests[backup_id] = await repository.read_manifest(backup_id)
        except DamagedFile as error:
            manifests[backup_id] = error
    return manifests


async def body_rows(
    repository: Repository, manifests: Iterable[Manifest]
) -> AsyncIterator[list[Row]]:
    """Yield the row of every body in any of the backups, some repeatedly. Raises: DamagedFile.

    If a backup extends the previous backup, only its added runs are read.
    """
    previous: tuple[Run, ...] = ()
    for manifest in manifests:
        shared = len(previous) if manifest.runs[: len(previous)] == previous else 0
        async for rows in merge_runs(repository, manifest.runs[shared:], *_BODY_KEY_RANGE):
            yield rows
        previous = manifest.runs


def blob_of(row_key: bytes) -> BlobId:
    """The id of the body that a row from ``body_rows`` names."""
    return BlobId(row_key[keys.PREFIX_BYTES : keys.INLINE_KEY_BYTES])
