"""Applies the retention rules so that a damaged backup never displaces an intact one.

A manifest does not prove that a backup can be restored. The cluster may have lost blobs, files may
be damaged, and a backup that lost its lock may have been killed before it withdrew its manifest.
"""

from __future__ import annotations

from collections.abc import Sequence

from sos.tools.backup.body_index import BodyIndex
from sos.tools.backup.errors import DamagedFile
from sos.tools.backup.inventory import Manifests, blob_of, body_rows
from sos.tools.backup.manifest import Manifest
from sos.tools.backup.repository import Repository
from sos.tools.backup.retention import Retention
from sos.tools.backup.runs import read_segment
from sos.tools.transfer.meter import Meter


async def choose_backups(
    repository: Repository,
    index: BodyIndex,
    manifests: Manifests,
    retention: Retention,
    meter: Meter,
) -> tuple[set[str], set[str]]:
    """Return the ids of the backups to keep, and of those that were found to be damaged.

    The rules apply to each cluster on its own, so that the backups of a restored copy cannot
    displace those of the original. This reads the rows of the backups to keep, but no bodies.
    """
    checker = _Checker(repository, index, meter)
    counted = {id_: each for id_, each in manifests.items() if isinstance(each, Manifest)}
    checked: set[str] = set()
    while True:
        kept: set[str] = set()
        for ids in ids_by_cluster(manifests):
            kept |= retention.select(
                {id_: counted[id_].created_ms if id_ in counted else None for id_ in ids}
            )
        unchecked = {id_: m for id_, m in counted.items() if id_ in kept and id_ not in checked}
        # Backups share most of their rows, so the common case checks them together.
        if await checker.are_intact(list(unchecked.values())):
            return kept, manifests.keys() - counted.keys()
        for backup_id, manifest in unchecked.items():
            if len(unchecked) == 1 or not await checker.are_intact([manifest]):
                del counted[backup_id]
        checked.update(unchecked)


def ids_by_cluster(manifests: Manifests) -> list[list[str]]:
    """The backup ids of each cluster, in order. An unreadable manifest may belong to any."""
    owners = {id_: m.cluster_id if isinstance(m, Manifest) else "" for id_, m in manifests.items()}
    clusters = sorted(set(owners.values()) - {""}) or [""]
    return [[id_ for id_, owner in owners.items() if owner in (one, "")] for one in clusters]


class _Checker:
    def __init__(self, repository: Repository, index: BodyIndex, meter: Meter) -> None:
        self._repository = repository
        self._index = index
        self._meter = meter
        self._intact_segments: set[str] = set()

    async def are_intact(self, manifests: Sequence[Manifest]) -> bool:
        """Whether all rows are readable, and all bodies are in packs that are not suspect."""
        try:
            async for rows in body_rows(self._repository, manifests):
                if not all(self._index.has_reliable(blob_of(key)) for key, _ in rows):
                    return False
                self._meter.advance(count=len(rows))
            for segment in (s for manifest in manifests for run in manifest.runs for s in run):
                if segment.name not in self._intact_segments:
                    await read_segment(self._repository, segment)
                    self._intact_segments.add(segment.name)
        except DamagedFile:
            return False
        return True
