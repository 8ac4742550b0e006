"""Decides which versions of a key exist, from what each drive of an erasure set holds.

MinIO acknowledges a write or a deletion once a majority of the set has it. A version that a
majority lacks is therefore left over from a deletion or a failed write. Any other version exists,
and is reported as damaged if too few drives hold it.
"""

import base64
from collections import defaultdict
from collections.abc import Iterator, Sequence
from copy import replace
from typing import Final, NamedTuple
from urllib.parse import parse_qsl

from sos.minio.volume.drives import Drive
from sos.minio.volume.metadata import Entry, ObjectEntry
from sos.minio.volume.model import Fault, Layout, Part, Problem, Shard, Unreadable, Version

FOLDER_SUFFIX: Final = "__XLDIR__"  # Stands for the slash at the end of a key.
_INTERNAL: Final = "x-minio-internal-"
_TRANSFORMATIONS: Final = {
    "server-side-encryption": (Problem.ENCRYPTED, "only MinIO can decrypt it"),
    "compression": (Problem.COMPRESSED, "only MinIO can expand it"),
    "transition-status": (Problem.TIERED, "the body is not on these drives"),
}
# The flags in front of a stored checksum, with the length of each digest.
_CHECKSUMS: Final = {
    2: ("sha256", 32),
    4: ("sha1", 20),
    8: ("crc32", 4),
    16: ("crc32c", 4),
    256: ("crc64nvme", 8),
}
_MULTIPART: Final = 64
_FULL_OBJECT: Final = 512


class Replica(NamedTuple):
    """One drive's metadata entry for a version."""

    drive: Drive
    entry: Entry
    inline_offset: int | None


def folder_of(bucket: str, key: str) -> str:
    if key.endswith("/"):
        return f"{bucket}/{key[:-1]}{FOLDER_SUFFIX}"
    return f"{bucket}/{key}" if key else bucket


def key_of(folder: str) -> str:
    """Return the key of a folder below its bucket."""
    return f"{folder.removesuffix(FOLDER_SUFFIX)}/" if folder.endswith(FOLDER_SUFFIX) else folder


def listed_versions(bucket: str, key: str, replicas: Sequence[Replica]) -> list[Version]:
    """Return the undeleted versions of one drive, whatever the other drives hold. Raises: Fault."""
    live = (replica for replica in replicas if not _is_deleted(replica.entry))
    return [_describe(bucket, key, replica.entry, [replica]) for replica in live]


def agreed_versions(
    bucket: str, key: str, replicas: Sequence[Replica], voter_count: int, set_size: int
) -> Iterator[Version]:
    """Yield the versions that exist. Raises: Fault.

    ``voter_count`` is the number of drives that could be read and are not being healed.
    """
    by_version: defaultdict[bytes, list[Replica]] = defaultdict(list)
    for replica in replicas:
        if not _is_deleted(replica.entry):
            by_version[replica.entry.uuid].append(replica)
    for holders in by_version.values():
        lacking_count = voter_count - sum(not replica.drive.is_healing for replica in holders)
        if 2 * lacking_count <= set_size:
            yield _elect(bucket, key, holders, set_size)


def _elect(bucket: str, key: str, holders: list[Replica], set_size: int) -> Version:
    """Return the state of a version that most drives hold, and the newer write in a tie.

    The result is marked unreadable if too few drives agree on it or hold its shards, or if only
    MinIO can read its body.
    """
    states = [_state(replica.entry) for replica in holders]
    state = max(states, key=lambda candidate: (states.count(candidate), candidate[0]))
    entry = holders[states.index(state)].entry
    # A drive that missed only a change of tags or locks still holds a valid shard.
    current = [replica for replica in holders if replica.entry.modified_ns == entry.modified_ns]
    version = _describe(bucket, key, entry, current)
    faults = _transformations(entry)
    fault = faults[0] if faults else None
    envelope = _internal_fields(entry) if _is_only_encrypted(faults) else {}
    shards_min = entry.data_count if isinstance(entry, ObjectEntry) else 0
    agreeing_count = states.count(state)
    lacks_quorum = agreeing_count < set_size // 2
    lacks_shards = (fault is None or bool(envelope)) and len(current) < shards_min
    if lacks_quorum or lacks_shards:
        fault = Fault(f"only {agreeing_count} of {set_size} drives agree on it")
        envelope = {}
    if fault is None:
        return version
    unreadable = Unreadable(fault, bucket, key, version.version_id)
    return replace(version, unreadable=unreadable, envelope=envelope)


def _state(entry: Entry) -> tuple[int, object]:
    """Return what the drives must agree on: the modification time, and then the content."""
    if isinstance(entry, ObjectEntry):
        return entry.modified_ns, (entry.data_id, entry.raw_headers, _is_tiered(entry))
    return entry.modified_ns, None


def _is_tiered(entry: Entry) -> bool:
    return f"{_INTERNAL}transition-status" in (entry.internal or ())


def _is_deleted(entry: Entry) -> bool:
    """Whether the version is deleted, and its entry only awaits the deletion at a remote site."""
    internal = entry.internal or {}
    statuses = (internal.get(f"{_INTERNAL}purgestatus") or b"").split(b";")
    is_purged = any(status.rpartition(b"=")[2] for status in statuses)  # Each is TARGET=STATE.
    return is_purged or f"{_INTERNAL}free-version" in internal


def _transformations(entry: Entry) -> list[Fault]:
    """Return a Fault each if MinIO has encrypted or compressed the body, or moved it to a tier."""
    names = " ".join(entry.internal or ()).lower()
    return [
        Fault(detail, problem)
        for name, (problem, detail) in _TRANSFORMATIONS.items()
        if _INTERNAL + name in names
    ]


def _is_only_encrypted(faults: list[Fault]) -> bool:
    return [fault.problem for fault in faults] == [Problem.ENCRYPTED]


def _internal_fields(entry: Entry) -> dict[str, bytes]:
    fields = (entry.internal or {}).items()
    return {name.lower().removeprefix(_INTERNAL): data or b"" for name, data in fields}


def _describe(bucket: str, key: str, entry: Entry, holders: list[Replica]) -> Version:
    if not isinstance(entry, ObjectEntry):
        return Version(
            bucket=bucket,
            key=key,
            version_id=entry.version_id,
            modified_ns=entry.modified_ns,
            is_marker=True,
        )
    headers = entry.headers()
    etag = headers.pop("etag", "")
    tags = headers.pop("x-amz-tagging", "")
    checksum = (entry.internal or {}).get(f"{_INTERNAL}crc") or b""
    parts = tuple(map(Part, entry.part_numbers or (), entry.part_sizes or (), strict=False))
    shards = {
        held.shard_position: Shard(held.shard_position - 1, drive.path, offset)
        for drive, held, offset in holders
        if isinstance(held, ObjectEntry)
    }
    return Version(
        bucket=bucket,
        key=key,
        version_id=entry.version_id,
        modified_ns=entry.modified_ns,
        size_bytes=entry.size_bytes,
        etag=etag,
        parts=parts,
        # A retention that was removed leaves empty headers.
        headers={
            name: value
            for name, value in headers.items()
            if value or name.startswith("x-amz-meta-")
        },
        checksums={} if _transformations(entry) else parse_checksums(checksum, etag),
        tags=dict(parse_qsl(tags, keep_blank_values=True)) if tags else {},
        layout=Layout(
            folder_of(bucket, key),
            entry.data_id,
            entry.data_count,
            entry.block_bytes,
            tuple(sorted(shards.values())),
        ),
    )


def parse_checksums(stored: bytes, etag: str) -> dict[str, str]:
    """Return the S3 checksum by its header name, if ``stored`` has one.

    MinIO stores flags as a varint of one or two bytes, and then the digest.
    """
    if len(stored) < 2:
        return {}
    flags = stored[0]
    digest = stored[1:]
    if flags & 0x80:
        flags = flags & 0x7F | stored[1] << 7
        digest = stored[2:]
    suffix = ""
    if flags & _MULTIPART and not flags & _FULL_OBJECT:
        if "-" not in etag:
            return {}  # Older releases leave the source's checksum on a copy that has no parts.
        suffix = etag[etag.rindex("-") :]
    return {
        f"x-amz-checksum-{name}": base64.b64encode(digest[:size_bytes]).decode() + suffix
        for flag, (name, size_bytes) in _CHECKSUMS.items()
        if flags & flag and len(digest) >= size_bytes
    }
