"""Verifies the catalog and the blobs in a child process, because LMDB can crash on corrupt data.

The command is
``python -m sos.host.process.child PARENT sos.tools.checkers.verify.catalog DIR [NODE]``.
Without NODE, it checks only the blobs. It writes one JSON object per line to standard output, with
the key ``finding``, ``progress``, ``facts`` or ``refusal``. The first line has the key ``begun``,
and the last has ``end``.
"""

import json
import os
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, Final

from sos.base.errors import Corruption, NewerFormat, Unavailable, is_shortage
from sos.blob.disks.record import RECORD_NAME, read_marker, read_record
from sos.blob.store.format import file_bytes
from sos.blob.store.layout import BEGUN, FAN_OUT, QUARANTINE, TEMPORARY, blob_id_of_name, blob_path
from sos.blob.store.reader import Unreadable, open_replica
from sos.blob.store.verify import Checked, Expected, ReplicaState, check_replica
from sos.catalog.integrity.audit import audit
from sos.catalog.integrity.free_pages import check_pages
from sos.catalog.redundancy import Redundancy
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.catalog.store.catalog_store import check_format, read_boundary
from sos.catalog.store.environment import (
    DATA_FILE,
    begin,
    checked_copy,
    generation_directory,
    read_pointer,
)
from sos.catalog.store.reading.views import View
from sos.cluster.bootstrap.identity import read_identity
from sos.cluster.schedulers.snapshot_install import is_as_installed
from sos.host.cpu.scheduling import lower_priority
from sos.host.filesystem import lookup
from sos.host.storage.io_errors import has_damaged_inode
from sos.raft.messages import decode_members
from sos.shared.redundancy import ListedMember
from sos.tools.checkers.verify.findings import FINDINGS_MAX, Finding, shortage_message
from sos.tools.checkers.verify.readonly import ReadOnlyDisk
from sos.tools.checkers.verify.replay import replay_journal

_PAGE: Final = 1000
_LOST: Final = "no member is known to have an intact replica: `sos scrub` lists the objects"
_TOO_FEW: Final = "the members have too few intact fragments: `sos scrub` lists the objects"
_FOUND_AGAIN: Final = (
    "intact, and possibly the only replica: keep it; it counts once this node runs"
)
_UNREFERENCED_MAX: Final = 20  # further unreferenced files are only counted


class Reporter:
    """Writes the child's output lines."""

    def __init__(self) -> None:
        self._counts: Counter[tuple[str, bool]] = Counter()  # by part and ``is_damage``

    def begin(self) -> None:
        """Report the start. A failure before this line cannot have been caused by the directory."""
        self._write({"begun": True})

    def finding(self, part: str, where: str, what: str, *, is_damage: bool = True) -> None:
        """Report a finding. Beyond ``FINDINGS_MAX`` for one part and kind, only count it."""
        self._counts[part, is_damage] += 1
        if self._counts[part, is_damage] <= FINDINGS_MAX:
            found = Finding(part=part, where=where, what=what, is_damage=is_damage)
            self._write({"finding": found.plain()})

    def progress(self, part: str, done: int, total: int, unit: str) -> None:
        self._write({"progress": {"part": part, "done": done, "total": total, "unit": unit}})

    def facts(self, **facts: str | int) -> None:
        self._write({"facts": facts})

    def refusal(self, why: str) -> None:
        """Report that this release or user cannot verify the directory, or cannot do so now."""
        self._write({"refusal": why})

    def end(self) -> None:
        for (part, is_damage), count in self._counts.items():
            if count > FINDINGS_MAX:
                what = f"and {count - FINDINGS_MAX} more"
                rest = Finding(part=part, where="", what=what, is_damage=is_damage)
                self._write({"finding": rest.plain()})
        self._write({"end": True})

    def _write(self, document: dict[str, Any]) -> None:
        sys.stdout.write(json.dumps(document) + "\n")
        sys.stdout.flush()


def main() -> None:
    """Run the child process."""
    directory = Path(sys.argv[1])
    lower_priority(5)
    reporter = Reporter()
    reporter.begin()
    try:
        _verify(directory, NodeId(sys.argv[2]) if len(sys.argv) > 2 else None, reporter)
    except Unreadable as error:
        reporter.refusal(f"{error}: check its owner and permissions")
    except (NewerFormat, Unavailable) as error:
        reporter.refusal(str(error))
    except (OSError, MemoryError) as error:
        if not is_shortage(error):
            raise
        reporter.refusal(shortage_message(error))
    reporter.end()


def _verify(directory: Path, node: NodeId | None, reporter: Reporter) -> None:
    """Raises: NewerFormat, Unavailable."""
    if node is not None:
        try:
            _verify_catalog(directory, node, reporter)
        except Corruption as error:
            reporter.finding("catalog", "", str(error))
            verify_blobs_alone(directory, reporter)
    elif any(lookup.exists(directory / "blobs" / name) for name in FAN_OUT):  # a gateway has run
        verify_blobs_alone(directory, reporter)


def _verify_catalog(directory: Path, node: NodeId, reporter: Reporter) -> None:
    """Verify the catalog's records, then the blobs that they reference.

    Raises: Corruption or Shortage, if the catalog cannot be read.
    """
    generation = read_pointer(directory / "catalog")
    path = generation_directory(directory / "catalog", generation) / DATA_FILE
    if not lookup.exists(path):
        raise Corruption(f"{path.relative_to(directory)} is missing")
    ReadOnlyDisk().open(str(path)).close()  # evicts cached pages, so LMDB reads the disk
    with checked_copy(path) as environment:
        rows: int = environment.stat()["entries"]
        transaction = begin(environment)
        with View(transaction, generation) as view:
            check_format(view)
            reporter.facts(
                applied_index=view.applied_index,
                applied_term=view.applied_term,
                records=rows,
                cluster_id=view.formation().cluster_id.hex(),
                is_as_installed=is_as_installed(
                    lambda: read_boundary(path.parent), (view.applied_index, view.applied_term)
                ),
            )
            audit(
                transaction,
                lambda where, what: reporter.finding("catalog", where, what),
                lambda done: reporter.progress("catalog", done, rows, "records"),
            )
            try:
                check_pages(path)
            except Corruption as error:  # the rows still list the blobs that must be here
                reporter.finding("catalog", "", str(error))
            _verify_blobs(directory, node, view, reporter)


def _replay(directory: Path, stored: View, reporter: Reporter) -> View:
    """Return the catalog with the journal's later entries, or ``stored`` if they do not apply."""
    try:
        view = replay_journal(directory, stored)
    except (Corruption, OSError) as error:
        if is_shortage(error):
            raise
        what = f"the blobs of entries after {stored.applied_index} were not checked: {error}"
        reporter.finding("catalog" if isinstance(error, Corruption) else "journal", "", what)
        view = stored
    reporter.facts(replayed_index=view.applied_index, replayed_term=view.applied_term)
    return view


# --- blobs ----------------------------------------------------------------------------------------
def _verify_blobs(directory: Path, node: NodeId, stored: View, reporter: Reporter) -> None:
    """Verify every replica that catalog or journal expects here, then report unreferenced files."""
    view = _replay(directory, stored, reporter)
    roots = blob_directories(directory, partial(reporter.finding, "blobs"))
    total = view.counters().blob_bytes
    done = 0
    count = 0
    if view.has_holder_index():
        total = sum(
            holder_set.node_bytes for holder_set in view.holder_sets() if node in holder_set.holders
        )
    redundancy = Redundancy(placement_policy(view), _members(directory, view))

    def needs_check(record: BlobRecord | None) -> bool:
        """Whether this node should have the file, or the catalog counts the blob as lost.

        A lost blob is looked for too, because this node may have a replica that is not listed.
        """
        if record is None:
            return False
        return node in record.holders or redundancy.of(record.scheme).is_lost(record.nodes)

    def is_released(record: BlobRecord | None) -> bool:
        """Whether a later entry, which may never commit, releases this node's replica."""
        return (
            record is not None
            and node in record.holders
            and not needs_check(view.blob(record.blob))
        )

    # ``view`` includes the journal's unapplied entries, which may never commit. A replica that only
    # those entries release must still be intact, so it is checked as well.
    released = () if view is stored else filter(is_released, blob_records(stored))
    for record in chain(filter(needs_check, blob_records(view)), released):
        is_lost = redundancy.of(record.scheme).is_lost(record.nodes)
        expected = Expected(blob_id=record.blob, size_bytes=record.size_bytes, crc64=record.crc64)
        root, checked = _check_on_any_disk(roots, expected)
        if checked.state is ReplicaState.UNREADABLE:
            raise Unreadable(checked.why)
        where = _place(directory, blob_path(str(root), record.blob))
        if is_lost:
            if checked.state is ReplicaState.SOUND:
                reporter.finding("blobs", where, _FOUND_AGAIN, is_damage=False)
            elif record.parent is None:  # A lost fragment is rebuilt, unless its parent is lost.
                reporter.finding("blobs", where, _LOST if record.scheme is None else _TOO_FEW)
            continue
        if checked.state is not ReplicaState.SOUND:
            reporter.finding("blobs", where, checked.why)
        done += file_bytes(record.size_bytes)
        count += 1
        reporter.progress("blobs", min(done, total), total, "bytes")
    reporter.facts(replicas=count)
    files = _all_files(directory, roots, reporter)
    unreferenced = [
        (root, blob)
        for root, blob in files
        if not (needs_check(view.blob(blob)) or is_released(stored.blob(blob)))
    ]
    for root, blob in unreferenced[:_UNREFERENCED_MAX]:
        what = (
            "the catalog does not list this replica: an unfinished upload, a replica in transit, "
            "a write whose log entry this node lacks, or an orphan"
        )
        reporter.finding(
            "blobs", _place(directory, blob_path(str(root), blob)), what, is_damage=False
        )
    if len(unreferenced) > _UNREFERENCED_MAX:
        more = len(unreferenced) - _UNREFERENCED_MAX
        what = f"and {more} more files that the catalog does not list"
        reporter.finding("blobs", "blobs", what, is_damage=False)


def _members(directory: Path, view: View) -> Sequence[ListedMember]:
    """Return the members. After `sos recover`, the catalog may still list the excluded ones."""
    found = read_identity(ReadOnlyDisk(), str(directory))
    if found is not None and found.identity.recovered:
        survivors = decode_members(found.identity.recovered)
        if survivors.epoch > view.member_list().epoch:
            return survivors.members
    return view.members()


def _check_on_any_disk(roots: list[Path], expected: Expected) -> tuple[Path, Checked]:
    """Check each disk. Prefer an intact file, then any file that exists, then the first disk."""
    results = []
    for root in roots:
        checked = check_replica(ReadOnlyDisk(), str(root), expected)
        if checked.state is ReplicaState.SOUND:
            return root, checked
        results.append((root, checked))
    return min(results, key=lambda result: result[1].state is ReplicaState.MISSING)


def verify_blobs_alone(directory: Path, reporter: Reporter) -> None:
    """Verify every blob file against its own checksums, for when the catalog is unusable."""
    disk = ReadOnlyDisk()
    roots = blob_directories(directory, partial(reporter.finding, "blobs"))
    blobs = list(_all_files(directory, roots, reporter))
    for count, (root, blob) in enumerate(blobs, start=1):
        path = blob_path(str(root), blob)
        try:
            opened = open_replica(disk, str(root), blob)
            try:
                opened.verify_all()
            finally:
                opened.close()
        except (Corruption, OSError) as error:
            reporter.finding("blobs", _place(directory, path), str(error))
        reporter.progress("blobs", count, len(blobs), "files")
    reporter.facts(replicas=len(blobs))


def blob_records(view: View) -> Iterator[BlobRecord]:
    after = b""
    while True:
        page = view.blobs(after, _PAGE)
        yield from page
        if len(page) < _PAGE:
            return
        after = page[-1].blob


def _all_files(
    directory: Path, roots: list[Path], reporter: Reporter
) -> Iterator[tuple[Path, BlobId]]:
    for root in roots:
        for blob in _files(root, _place(directory, str(root)), reporter):
            yield root, blob


def _files(root: Path, place: str, reporter: Reporter) -> Iterator[BlobId]:
    """Yield the ids of the blob files, and report any other file among them."""
    for name in FAN_OUT:
        try:
            files = sorted(os.listdir(root / name))
        except FileNotFoundError:
            reporter.finding("blobs", f"{place}/{name}", "the directory is missing")
            continue
        except OSError as error:
            if is_shortage(error):
                raise
            reporter.finding("blobs", f"{place}/{name}", f"cannot be read: {error.strerror}")
            continue
        for file in files:
            blob = blob_id_of_name(file)
            if blob is None or blob[-1] != int(name, 16):
                what = "not a valid blob name for this directory"
                reporter.finding("blobs", f"{place}/{name}/{file}", what, is_damage=False)
            else:
                yield blob
    for name, what in (
        (TEMPORARY, "partial files of a killed process: the next start removes them"),
        (BEGUN, "partial downloads, which the next resync resumes"),
        (
            QUARANTINE,
            "corrupt replicas stay here until their blobs have enough intact replicas",
        ),
    ):
        count = sum(
            has_damaged_inode(ReadOnlyDisk(), str(path)) or lookup.is_file(path)
            for path in lookup.glob(root / name, "**/*")
        )
        if count:
            reporter.finding("blobs", f"{place}/{name}", f"{count} files: {what}", is_damage=False)


def _place(directory: Path, path: str) -> str:
    """Shorten a path that lies in the data directory."""
    return str(Path(path).relative_to(directory)) if Path(path).is_relative_to(directory) else path


def blob_directories(data: Path, on_damage: Callable[[str, str], None]) -> list[Path]:
    """Return ``DIR/blobs`` and every disk in use that is present.

    ``on_damage`` receives the path and a description of each missing or unreadable disk.
    Raises: NewerFormat, Unreadable.
    """
    found = [data / "blobs"]
    try:
        record = read_record(str(data))
    except PermissionError as error:
        raise Unreadable(f"{error.filename} cannot be read") from error
    except (OSError, Corruption) as error:
        on_damage(RECORD_NAME, f"{error}, so the node's other disks were not checked")
        return found
    if record is None:
        return found
    for disk in (disk for disk in record.disks if disk.use.is_read):
        try:
            if read_marker(disk.path) == record.marker_of(disk):
                found.append(Path(disk.path))
            else:
                on_damage(disk.path, "the disk is missing: mount it, or run `sos disk remove`")
        except PermissionError as error:
            raise Unreadable(f"{error.filename} cannot be read") from error
        except (OSError, Corruption) as error:
            on_damage(disk.path, f"the disk cannot be read: {error}")
    return found


if __name__ == "__main__":
    main()
