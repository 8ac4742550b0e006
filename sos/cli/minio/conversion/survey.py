"""Reads a volume's metadata, to learn the space that its copy needs and whether it has changed."""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from sos.base.errors import SosError, StartRefused
from sos.base.units import format_bytes
from sos.cli.minio.conversion.probes import say
from sos.cli.progress import TransferProgress
from sos.tools.conversion.space import SpaceEstimate
from sos.tools.importer.listing import Unlisted
from sos.tools.importer.local_store import open_tree, refuse_running_minio
from sos.tools.importer.local_tree import LocalVersion
from sos.tools.importer.minio_iam import read_identities
from sos.tools.importer.minio_system import SystemFiles, bucket_documents

assert sys.platform == "linux"


@dataclass(kw_only=True)
class Survey:
    """``digests`` cover only what clients see, so MinIO's scans and repairs do not change them.

    A part without content has the digest 0, so a folder made for a bucket of SOS is no change.
    Nor is a folder that was deleted by hand: its objects have no entry, and its settings remain.
    """

    digests: dict[str, int] = field(default_factory=dict)
    buckets: list[str] = field(default_factory=list)
    lost_buckets: dict[str, str] = field(default_factory=dict)  # Why the settings are unreadable.
    version_count: int = 0
    unreadable_count: int = 0
    size_bytes: int = 0
    space: SpaceEstimate | None = None

    def add(self, part: str, found: LocalVersion | Unlisted) -> str:
        """Count an entry, and return why it cannot be read, if its metadata shows that."""
        if isinstance(found, Unlisted):
            self.digests[part] ^= _digest(ascii(found.key))
            return f"{found.key!r}: {found.message}"
        listed, size = found.listed, found.listed.size_bytes
        identity = listed.key, listed.version_id, listed.etag, listed.modified_ms, size
        self.digests[part] ^= _digest((identity, found.headers, found.tags))
        if found.obstacle:
            return f"{listed.key!r} version {listed.version_id}: {found.obstacle}"
        self.version_count += 1
        self.size_bytes += size
        if self.space is not None:
            self.space.add(size, found.part_sizes)
        return ""


def survey_volume(
    volumes: Sequence[str],
    former: Collection[str],
    *,
    names_losses: bool,
    space: SpaceEstimate | None = None,
) -> Survey:
    """``former`` names the buckets of earlier surveys. Raises: SosError."""
    paths = [Path(volume) for volume in volumes]
    refuse_running_minio(paths)
    tree = open_tree(paths)
    if (files := tree.system_files) is None:
        raise StartRefused(f"the conversion is unfinished, and needs {paths[0]}/.minio.sys back")
    survey = Survey(buckets=tree.buckets(), space=space)
    survey.digests["identities"] = _digest(
        msgspec.structs.replace(read_identities(files), notes=[])
    )
    for name in sorted({*survey.buckets, *former}):
        try:
            digest = _settings_digest(files, name, has_folder=name in survey.buckets)
        except SosError as error:
            digest = _digest("unreadable")
            if name in survey.buckets:
                survey.lost_buckets[name] = f"the whole bucket is left out: {error}"
        survey.digests[f"settings of {name}"] = digest
    with TransferProgress() as meter:
        meter.begin("checking MinIO's volume", unit="versions")
        for name in survey.buckets:
            survey.digests[part := f"objects of {name}"] = 0
            for found in tree.walk(name):
                meter.advance(count=1)
                if loss := survey.add(part, found):
                    survey.unreadable_count += 1
                    if names_losses:
                        say(f"{name} {loss}")
    return survey


def _settings_digest(files: SystemFiles, bucket: str, *, has_folder: bool) -> int:
    found = bucket_documents(files, bucket)
    if not has_folder and found.created_ms is None:
        return _digest("deleted")
    settings = found.documents, found.quota_bytes
    return _digest(settings) if any(settings) else 0


def _digest(content: object) -> int:
    encoded = msgspec.json.encode(content, order="sorted")
    return int.from_bytes(hashlib.sha256(encoded).digest()[:8])


def check_space(stores: Sequence[str], space: SpaceEstimate) -> None:
    """Raise StartRefused unless the rest of the copy fits."""
    for need in space.disk_needs(stores):
        if need.needed_bytes > need.free_bytes:
            raise StartRefused(
                "the conversion keeps MinIO's files, so it needs "
                f"{format_bytes(need.needed_bytes)} on the disk of {need.path}, but only "
                f"{format_bytes(need.free_bytes)} is free. Add space, or start SOS on another "
                "disk and copy the data with `sos import --from DIR`"
            )
