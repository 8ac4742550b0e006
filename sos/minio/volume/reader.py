"""Lists and reads the objects of a stopped MinIO."""

import heapq
from collections import Counter
from collections.abc import Generator, Iterator, Sequence
from pathlib import Path

import msgspec

from sos.minio.volume.bodies import read_body
from sos.minio.volume.drives import Drive, ErasureSet, arrange, bucket_folders
from sos.minio.volume.drives import is_drive as is_drive
from sos.minio.volume.files import file_error, has_file, open_file, sorted_union, subfolders
from sos.minio.volume.metadata import METADATA_FILE, parse_metadata
from sos.minio.volume.model import SYSTEM_BUCKET, Fault, Problem, Unreadable, Version, VolumeError
from sos.minio.volume.versions import (
    FOLDER_SUFFIX,
    Replica,
    agreed_versions,
    folder_of,
    key_of,
    listed_versions,
)


class _PoolList(msgspec.Struct):
    pools: list[msgspec.Raw] = msgspec.field(name="pls")


class Volume:
    """All drives of one deployment, in any order.

    Every method blocks, is safe in any thread, and raises only VolumeError.
    """

    def __init__(self, paths: Sequence[Path], *, allows_missing: bool = False) -> None:
        pool_count, self._sets = arrange(paths, allows_missing=allows_missing)
        self.drives = tuple(
            drive.path for erasure_set in self._sets for drive in erasure_set.drives
        )
        if len(paths) > 1:
            self._require_all_pools(pool_count)

    def buckets(self) -> list[str]:
        """Return the buckets in order, except those that a majority of every set lacks."""
        names: set[str] = set()
        for size, drives in self._sets:
            voters = [drive for drive in drives if not drive.is_healing]
            counts = Counter(name for drive in voters for name in bucket_folders(drive.path))
            for name, holder_count in counts.items():
                lacking_count = len(voters) - holder_count
                if 2 * lacking_count <= size:
                    names.add(name)
        return sorted(names)

    def walk(
        self, bucket: str, prefix: str = "", after: str = ""
    ) -> Iterator[list[Version] | Unreadable]:
        """Yield the versions of each key in S3's order, or the reason why they are unknown."""
        for key in self._possible_keys(bucket, prefix, after):
            is_wanted = key.startswith(prefix) and key > after
            try:
                if (versions := self.versions(bucket, key)) and is_wanted:
                    yield versions
            except Unreadable as unreadable:
                # A link also hides the wanted keys below it.
                if is_wanted or unreadable.problem is Problem.LINK:
                    yield unreadable

    def versions(self, bucket: str, key: str) -> list[Version]:
        """Return a key's versions, newest first. Raises: Unreadable."""
        if key.endswith(FOLDER_SUFFIX):
            return []  # This folder belongs to the key that ends in a slash.
        try:
            found = [
                version
                for erasure_set in self._sets
                for version in _read_set(erasure_set, bucket, key)
            ]
        except Fault as fault:
            raise Unreadable(fault, bucket, key) from fault
        # Two pools hold the same version while MinIO moves it. The readable entry is preferred.
        found.sort(key=lambda version: (-version.modified_ns, version.unreadable is not None))
        distinct: dict[str, Version] = {}
        for version in found:
            distinct.setdefault(version.version_id, version)
        return list(distinct.values())

    def read(self, version: Version) -> Generator[bytes]:
        """Yield a body in blocks that never span parts. Raises: as ``read_body`` does."""
        return read_body(version)

    def read_system(self, key: str) -> bytes | None:
        """Return an object below ``.minio.sys``, if it exists. Raises: Unreadable."""
        versions = self.versions(SYSTEM_BUCKET, key)
        if not versions or versions[0].is_marker:
            return None
        return b"".join(read_body(versions[0]))

    def _require_all_pools(self, given_count: int) -> None:
        """A drive's format names only its own pool, so compare with MinIO's list of pools."""
        stored = self.read_system("pool.bin")
        if stored is None:
            return
        try:
            count = len(msgspec.msgpack.decode(stored[4:], type=_PoolList).pools)
        except (ValueError, RecursionError) as error:
            raise Unreadable(Fault(str(error)), SYSTEM_BUCKET, "pool.bin") from error
        if given_count < count:
            raise VolumeError(
                f"the volume has {count} pools, not {given_count}: give the drives of every pool"
            )

    def _possible_keys(self, bucket: str, prefix: str, after: str) -> Iterator[str]:
        """Yield the key of each folder that can be or contain a wanted key, in order.

        A depth-first walk would put ``a/b`` before ``a-b``. The heap instead merges the listings
        of the open folders, and holds the next key of each.
        """
        heap: list[tuple[str, Iterator[str]]] = [("", iter(()))]
        while heap:
            key, siblings = heapq.heappop(heap)
            listings = [siblings]
            below = f"{key}/" if key else ""
            fits_prefix = key.startswith(prefix) or prefix.startswith(below)
            reaches_past_after = below >= after[: len(below)]
            if fits_prefix and reaches_past_after:
                yield key
                if not key.endswith("/"):
                    listings.append(self._children(folder_of(bucket, key), below))
            for listing in listings:
                if following := next(listing, None):
                    heapq.heappush(heap, (following, listing))

    def _children(self, folder: str, folder_key: str) -> Iterator[str]:
        """Yield ``folder_key`` plus each name in ``folder`` on any drive, in order."""
        names = sorted_union(_key_names(drive, folder) for drive in self.drives)
        return (folder_key + name for name in names)


def versions_on_drive(drive: Path, bucket: str, key: str) -> list[Version]:
    """Return the versions that one drive lists for a key. Raises: VolumeError."""
    replicas = _read_drive(Drive(drive, is_healing=False), folder_of(bucket, key))
    return listed_versions(bucket, key, replicas)


def _key_names(drive: Path, folder: str) -> Iterator[str]:
    """Yield each subfolder's name. One that stands for ``name/`` is also yielded as that key."""
    for name in subfolders(drive, folder):
        yield name
        if name.endswith(FOLDER_SUFFIX):
            yield key_of(name)


def _read_set(erasure_set: ErasureSet, bucket: str, key: str) -> list[Version]:
    """Return a key's versions in one set. Raises: Fault, if unreadable drives may hide one."""
    replicas: list[Replica] = []
    faults: list[Fault] = []
    voter_count = 0
    for drive in erasure_set.drives:
        try:
            replicas += _read_drive(drive, folder_of(bucket, key))
        except Fault as fault:
            faults.append(fault)
        else:
            voter_count += not drive.is_healing
    versions = list(agreed_versions(bucket, key, replicas, voter_count, erasure_set.size))
    has_majority = 2 * voter_count > erasure_set.size
    if faults and not has_majority and all(version.unreadable for version in versions):
        raise faults[0]
    return versions


def _read_drive(drive: Drive, folder: str) -> list[Replica]:
    """Return the entries of a folder's metadata file, if it has one. Raises: VolumeError.

    The older format ``xl.json`` raises Fault.
    """
    path = f"{folder}/{METADATA_FILE}"
    try:
        if file := open_file(drive.path, path):
            with file:
                return [Replica(drive, entry, offset) for entry, offset in parse_metadata(file)]
        if has_file(drive.path, f"{folder}/xl.json"):
            raise Fault("it has xl.json instead of xl.meta", Problem.LEGACY)
    except OSError as error:
        raise file_error(drive.path / path, error) from error
    return []
