"""Finds out whether MinIO has changed its volume since SOS read it."""

import hashlib
import shlex
import time
from collections.abc import Iterable
from contextlib import suppress
from copy import replace
from typing import Final

import msgspec

from sos.base.errors import SosError, StartRefused
from sos.minio.volume.drives import is_ordinary_bucket
from sos.tools.movers.conversion.request import Request, say
from sos.tools.movers.conversion.source import Source
from sos.tools.movers.conversion.state import Record
from sos.tools.movers.conversion.watch import MinioWatch
from sos.tools.movers.importer.minio.minio_iam import read_identities
from sos.tools.movers.importer.minio.minio_system import (
    SystemFiles,
    bucket_documents,
    effective_documents,
    server_settings,
)
from sos.tools.movers.importer.report import Sample
from sos.tools.movers.importer.sources.listing import Unlisted
from sos.tools.movers.importer.sources.local_store import unfinished_uploads
from sos.tools.movers.importer.sources.local_tree import LocalVersion

# MinIO rewrites these at a start or a login, so a difference in them is no change of identities.
_REWRITTEN: Final = ("config/iam/format.json", "config/iam/sts/")


class Digests:
    """A digest of each part of a volume. Records store them, so their encoding must not change.

    The digests cover only what clients see, so MinIO's scans and repairs do not change them.

    An empty part has the digest 0, as has a part that the record lacks. Creating an empty folder
    for a bucket of SOS is therefore no change. Deleting a bucket's folder by hand is no change
    either: its objects are then not compared, and its settings remain in ``.minio.sys``.
    """

    def __init__(self, source: Source, record: Record) -> None:
        """Read all but the objects, which the caller adds. Raises: SosError."""
        self.buckets = source.tree.buckets()
        self.has_objects = False
        self._record = record
        self._parts = {"identities": _identities_digest(source.files)}
        for name in sorted({*self.buckets, *filter(is_ordinary_bucket, record.folders)}):
            part = f"settings of {name}"
            self._parts[part] = _settings_digest(
                source.files, name, record.digests.get(part), has_folder=name in self.buckets
            )
        self._parts.update((f"objects of {name}", 0) for name in self.buckets)

    def add(self, bucket: str, found: LocalVersion | Unlisted) -> None:
        """Add a version to its bucket's digest. The order of the calls does not matter."""
        if isinstance(found, Unlisted):
            digest = _digest(ascii(found.key))
        else:
            stored = found.as_stored
            entry = stored.listed
            identity = entry.key, entry.version_id, entry.etag, entry.modified_ms, entry.size_bytes
            digest = _digest((identity, stored.headers, stored.tags))
        self._parts[f"objects of {bucket}"] ^= digest
        self.has_objects = True

    def changes(self) -> str:
        """Describe the parts that differ from the record, if any do."""
        changed = Sample()
        for part, digest in self._parts.items():
            if digest != self._record.digests.get(part, 0):
                changed.add(part)
        return changed.describe("change") if changed.count else ""

    def next_record(self, activity_ns: Iterable[int]) -> Record:
        return replace(
            self._record,
            revision=self._record.revision + 1,
            activity_ns=tuple(activity_ns),
            digests=self._parts,
            folders=tuple(sorted({*self._record.folders, *self.buckets})),
        )


def _identities_digest(files: SystemFiles) -> int:
    """Return the digest of MinIO's identities, without decrypting any file.

    A later command may lack the variables that hold MinIO's keys, and must get the same digest.
    """
    export = read_identities(replace(files, kms_key="", root_login=""))
    withheld = {}
    if export.withheld:
        for path in files.list("config/iam/"):
            if not path.startswith(_REWRITTEN):
                with suppress(SosError):
                    withheld[ascii(path)] = files.read(path)
    return _digest(msgspec.structs.asdict(export) | {"notes": [], "withheld": withheld})


def _settings_digest(
    files: SystemFiles, bucket: str, recorded: int | None, *, has_folder: bool
) -> int:
    # A record of 0.7.0 has the digest 0 for a bucket whose settings are in MinIO's older files
    # (``FORMER_FILES``). Those files are left out here too, or they would appear as a change.
    read = bucket_documents if recorded == 0 else effective_documents
    try:
        found = read(files, bucket)
    except SosError:
        return _digest("unreadable")
    if not has_folder and found.created_ms is None:
        return _digest("deleted")
    settings = found.documents, found.quota_bytes
    return _digest(settings) if any(settings) else 0


def _digest(content: object) -> int:
    try:
        encoded = msgspec.json.encode(content, order="sorted")
    except UnicodeEncodeError:  # MinIO stores headers that are not UTF-8.
        encoded = ascii(msgspec.to_builtins(content, order="sorted")).encode()
    return int.from_bytes(hashlib.sha256(encoded).digest()[:8])


def read_digests(request: Request, source: Source, record: Record) -> Digests:
    """Raises: SosError."""
    digests = Digests(source, record)
    with request.progress() as meter:
        meter.begin("checking MinIO's volume", unit="versions")
        for bucket in digests.buckets:
            for found in source.tree.walk(bucket):
                digests.add(bucket, found)
                meter.advance(count=1)
    return digests


def review_volume(request: Request, record: Record, *, may_start_over: bool) -> Record:
    """Return the record of a converted volume on which MinIO has run again.

    Raises: StartRefused if MinIO has changed anything, unless --ignore-minio-writes is given.
    """
    watch = MinioWatch(request)
    reviewed, finding = compare_volume(request, record, watch.activity_ns)
    watch.check()
    if notice := judge_writes(request, record, finding, may_start_over=may_start_over):
        say(notice)
    return reviewed


def compare_volume(
    request: Request, record: Record, activity_ns: tuple[int, ...]
) -> tuple[Record, str]:
    """Return the volume's next record, and what MinIO has written since ``record``, or ""."""
    try:
        source = Source(request, is_converted=True)
        digests = read_digests(request, source, record)
    except SosError as error:
        finding = f"MinIO may have written since the conversion ({error})"
        reviewed = replace(record, revision=record.revision + 1, activity_ns=activity_ns)
        has_added = True
    else:
        changes = digests.changes()
        # A MinIO that starts after its files were deleted only formats the drives again.
        is_used = digests.has_objects if record.has_cleanup_begun else digests.buckets
        finding = (
            f"MinIO has written since the conversion: {changes}" if changes and is_used else ""
        )
        reviewed = digests.next_record(activity_ns)
        uncarried = server_settings(source.files, request.minio_variables, record.settings)
        has_added = any((changes, uncarried, unfinished_uploads(source.drives)))
    return replace(reviewed, is_all_carried=record.is_all_carried and not has_added), finding


def judge_writes(request: Request, record: Record, finding: str, *, may_start_over: bool) -> str:
    """Return the warning about MinIO's writes. Raises: StartRefused unless they are ignored."""
    if not finding:
        return ""
    if not record.revision:
        return _require_consent_without_record(request)
    if not request.ignore_minio_writes:
        advice = (
            f"To serve SOS's data without MinIO's later writes, {_start_ignoring(request)}. Those "
            "writes stay in MinIO's files, also after a cleanup"
        )
        if may_start_over:
            advice += f". To convert again without SOS's later writes, run {set_aside(request)}"
        raise StartRefused(f"{finding}. {advice}")
    return f"{finding}. SOS does not serve those writes"


def _require_consent_without_record(request: Request) -> str:
    """Like ``judge_writes``, for a store that lacks the conversion's record.

    A backup does not include that record, so after a restore every file of MinIO looks changed.
    """
    finding = (
        "this store has no record of its conversion, as after a restore, so SOS cannot tell "
        "whether MinIO's files hold writes that the store lacks"
    )
    if not request.ignore_minio_writes:
        raise StartRefused(
            f"{finding}. To serve the store as it is, {_start_ignoring(request)}. A cleanup then "
            "compares every byte, and keeps what the store lacks. To convert MinIO's files "
            f"instead, without SOS's later writes, run {set_aside(request)}"
        )
    return f"{finding}. SOS serves the store as it is"


def _start_ignoring(request: Request) -> str:
    flags = "" if request.is_in_place else f" and `{request.source_flags}`"
    return f"start the server once with --ignore-minio-writes (SOS_IGNORE_MINIO_WRITES=true){flags}"


def set_aside(request: Request) -> str:
    """Return the command that renames the present store, so that a new conversion can start."""
    suffix = time.strftime("%Y%m%d-%H%M%S")
    moves = (shlex.join(["mv", path, f"{path}-{suffix}"]) for path in request.stores)
    return f"`{' && '.join(moves)}`"
