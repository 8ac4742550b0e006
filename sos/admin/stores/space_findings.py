"""The notes of `sos doctor` on what holds the space of a nearly full store. They name buckets."""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from heapq import nlargest
from typing import Final, NamedTuple

from sos.base.limits import MIB
from sos.base.reporting.log_text import printable
from sos.base.text.units import format_bytes
from sos.catalog.schema.model import BucketRecord
from sos.catalog.store.reading.views import View
from sos.status.doctor.findings import Finding, Severity
from sos.status.doctor.runbooks import Runbook
from sos.status.status_types import MemberStatus

_SHOWN_MAX: Final = 5
_PAGE: Final = 200  # The buckets are read on Raft's event loop.
_NOTABLE_SHARE: Final = 0.1  # Of a member's used space. The file system's own overhead is less.


class _Use(NamedTuple):
    size_bytes: int
    what: str
    do: str


async def space_findings(
    open_view: Callable[[], View], members: Sequence[MemberStatus], *, is_converted: bool = False
) -> list[Finding]:
    """Return the largest uses of space, or nothing while every member has room."""
    if not (short := [*filter(_is_short, members)] or [*filter(_refuses_for_space, members)]):
        return []
    other_files = max(map(_other_files, short))
    if is_converted:
        advice = "if these are MinIO's files, free them with `sos minio cleanup`, and never by hand"
        other_files = other_files._replace(do=advice)
    uses = [max(map(_catalog, short)), other_files]
    after = ""
    while True:
        with open_view() as view:
            page = view.buckets(after=after, limit=_PAGE)
            is_held = view.hold_index() is not None
            uses = nlargest(
                _SHOWN_MAX, uses + [use for bucket in page for use in _uses(view, bucket)]
            )
        if len(page) < _PAGE:
            break
        after = page[-1].name
        await asyncio.sleep(0)
    notes = [
        _note(f"{format_bytes(use.size_bytes)} is taken by {use.what}", use.do)
        for use in uses
        if use.size_bytes >= MIB
    ]
    if is_held:
        what = "a backup's hold keeps files that were deleted or encoded since it began"
        notes.append(_note(what, "let the backup finish, or stop it: its hold then expires"))
    return notes


def _note(what: str, do: str) -> Finding:
    return Finding(severity=Severity.NOTE, runbook=Runbook.DISK_LOW, what=printable(what), do=do)


def _is_short(row: MemberStatus) -> bool:
    """Whether a member is short of space. Large uploads fail before a small disk counts as low."""
    disks = row.storage.file_systems if row.storage else []
    return any(
        row.is_short_of_space or disk.is_nearly_full or disk.room_bytes < disk.reserve_bytes
        for disk in disks
    )


def _refuses_for_space(row: MemberStatus) -> bool:
    refused = row.storage.refused_uploads if row.storage else None
    return refused is not None and refused.is_nearly_full


def _uses(view: View, bucket: BucketRecord) -> Iterator[_Use]:
    usage = view.usage(bucket)
    name = bucket.name
    what = f"the objects of the bucket {name}"
    do = "delete those that you no longer need"
    if usage.version_count:
        what += f", with {usage.version_count:,} old versions and delete markers"
        do = "delete versions by their id, or add a lifecycle rule with NoncurrentVersionExpiration"
    yield _Use(usage.size_bytes, what, do)
    yield _Use(
        usage.part_bytes,
        f"the unfinished uploads of the bucket {name}",
        "abort them, or add a lifecycle rule with AbortIncompleteMultipartUpload",
    )
    remedies = {}
    if bucket.window:
        remedies["history"] = (
            f"run `sos bucket history {name} --disable`, or choose a shorter --keep"
        )
    if usage.snapshot_count:
        remedies["snapshots"] = (
            f"see `sos snapshot list {name}`, and run `sos snapshot delete {name} NAME`"
        )
    yield _Use(
        usage.retained_bytes,
        f"the {' and '.join(remedies) or 'former history'} of the bucket {name} (logical size)",
        "; ".join(remedies.values()) or "wait while SOS frees it",
    )


def _catalog(row: MemberStatus) -> _Use:
    assert row.storage is not None
    return _Use(
        _if_notable(row.storage.catalog_bytes + row.storage.journal_bytes, row),
        f"the catalog and journal of {_label(row)}, which include all objects up to 16 KiB",
        "delete small objects with their versions and history, and then run `sos compact`",
    )


def _other_files(row: MemberStatus) -> _Use:
    storage = row.storage
    size_bytes = 0
    if storage is not None and row.replica_bytes is not None:
        metadata_bytes = storage.catalog_bytes + storage.journal_bytes + storage.preallocated_bytes
        size_bytes = _used_bytes(row) - row.replica_bytes - metadata_bytes
    return _Use(
        _if_notable(size_bytes, row),
        f"other files on the file system of {_label(row)}: those of other programs or members, "
        "its quarantine, or files that await deletion",
        "if this lasts, find them with `du`; never delete blob, log or catalog files",
    )


def _label(row: MemberStatus) -> str:
    is_drive = row.storage is not None and row.storage.is_drive
    return row.disks[0].path.removesuffix("/blobs") if is_drive else row.name


def _used_bytes(row: MemberStatus) -> int:
    return sum(disk.used_bytes for disk in row.storage.file_systems) if row.storage else 0


def _if_notable(size_bytes: int, row: MemberStatus) -> int:
    return size_bytes if size_bytes >= _NOTABLE_SHARE * _used_bytes(row) else 0
