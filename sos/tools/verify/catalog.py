"""The part of a verification that reads the catalog by LMDB, in a process of its own: it may die of a signal.

``python -m sos.host.process.child PARENT sos.tools.verify.catalog DIR [NODE]``, without a node for the blobs alone: one JSON document a line on standard output,
``{"finding": ...}``, ``{"progress": ...}``, ``{"facts": ...}`` or ``{"refusal": ...}``; the first line is ``{"begun": true}``, the last ``{"end": true}``.
"""

from __future__ import annotations

import json
import os
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from sos.base.errors import Corruption, MadeByNewer, Unavailable, is_shortage
from sos.blob.store.format import file_bytes
from sos.blob.store.layout import BEGUN, FAN_OUT, QUARANTINE, TEMPORARY, blob_id_of_name, blob_path
from sos.blob.store.reader import OpenedFile, Unreadable
from sos.blob.store.verify import Expected, State, check_replica
from sos.catalog.integrity.audit import audit
from sos.catalog.integrity.free_pages import check_pages
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.catalog.store.catalog_store import check_format, read_boundary
from sos.catalog.store.environment import (
    DATA_FILE,
    begin,
    checked_copy,
    generation_directory,
    read_pointer,
)
from sos.catalog.store.views import View
from sos.cluster.schedulers.snapshot_install import is_as_installed
from sos.tools.verify.findings import FINDINGS_MAX, Finding, shortage_words
from sos.tools.verify.readonly import ReadOnlyDisk

_PAGE: Final = 1000
_LOST: Final = "no member is known to have a good copy: `sos scrub` names the objects"
_FOUND_AGAIN: Final = "sound, and perhaps the only copy: keep it; it counts once this node runs"
_STRANGERS_MAX: Final = 20  # named one by one


class Teller:
    """Writes the lines of one child."""

    def __init__(self) -> None:
        self._counts: Counter[tuple[str, bool]] = Counter()  # by part, and whether they are damage

    def begin(self) -> None:
        """What ended a child before this line was not in the directory."""
        self._write({"begun": True})

    def finding(self, part: str, where: str, what: str, *, is_damage: bool = True) -> None:
        """One find; beyond ``FINDINGS_MAX`` of a part and a kind they are only counted."""
        self._counts[part, is_damage] += 1
        if self._counts[part, is_damage] <= FINDINGS_MAX:
            found = Finding(part=part, where=where, what=what, is_damage=is_damage)
            self._write({"finding": found.plain()})

    def progress(self, part: str, done: int, total: int, unit: str) -> None:
        self._write({"progress": {"part": part, "done": done, "total": total, "unit": unit}})

    def facts(self, **facts: str | int) -> None:
        self._write({"facts": facts})

    def refusal(self, why: str) -> None:
        """It cannot be verified: not by this release, not by this user, or not now."""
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
    """The child's whole life."""
    directory = Path(sys.argv[1])
    os.nice(5)
    teller = Teller()
    teller.begin()
    try:
        _verify(directory, NodeId(sys.argv[2]) if len(sys.argv) > 2 else None, teller)
    except Unreadable as error:
        teller.refusal(f"{error}: see who owns it")
    except (MadeByNewer, Unavailable) as error:
        teller.refusal(str(error))
    except (OSError, MemoryError) as error:
        if not is_shortage(error):
            raise
        teller.refusal(shortage_words(error))
    teller.end()


def _verify(directory: Path, node: NodeId | None, teller: Teller) -> None:
    """Raises: MadeByNewer, Unavailable."""
    if node is not None:
        try:
            _verify_catalog(directory, node, teller)
        except Corruption as error:
            teller.finding("catalog", "", str(error))
            verify_blobs_alone(directory, teller)
    elif any((directory / "blobs" / name).exists() for name in FAN_OUT):  # a gateway ever ran
        verify_blobs_alone(directory, teller)


def _verify_catalog(directory: Path, node: NodeId, teller: Teller) -> None:
    """The records, then the blobs that they name. Raises: Corruption, Shortage: the catalog cannot be read."""
    generation = read_pointer(directory / "catalog")
    path = generation_directory(directory / "catalog", generation) / DATA_FILE
    if not path.exists():
        raise Corruption(f"{path.relative_to(directory)} is missing")
    ReadOnlyDisk().open(str(path)).close()  # LMDB then gets its pages from the disk
    with checked_copy(path) as environment:
        rows: int = environment.stat()["entries"]
        transaction = begin(environment)
        with View(transaction, generation) as view:
            check_format(view)
            teller.facts(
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
                lambda where, what: teller.finding("catalog", where, what),
                lambda done: teller.progress("catalog", done, rows, "records"),
            )
            try:
                check_pages(path)
            except Corruption as error:  # the rows still tell which blobs must be here
                teller.finding("catalog", "", str(error))
            _verify_blobs(directory, node, view, teller)


# --- blobs ----------------------------------------------------------------------------------------
def _verify_blobs(directory: Path, node: NodeId, view: View, teller: Teller) -> None:
    """Every replica that counts, then every file that nobody asked for."""
    blobs = str(directory / "blobs")
    disk = ReadOnlyDisk()
    total, done, count = view.counters().blob_bytes, 0, 0
    members = {member.node for member in view.members()}

    def is_read(record: BlobRecord | None) -> bool:
        """Those that count here, and those that nobody has."""
        return record is not None and (node in record.holders or members.isdisjoint(record.holders))

    for record in filter(is_read, _named(view)):
        is_lost = members.isdisjoint(record.holders)
        expected = Expected(blob_id=record.blob, size_bytes=record.size_bytes, crc64=record.crc64)
        checked = check_replica(disk, blobs, expected)
        if checked.state is State.UNREADABLE:
            raise Unreadable(checked.why)
        where = _below(directory, record.blob)
        if checked.state is not State.SOUND:
            teller.finding("blobs", where, _LOST if is_lost else checked.why)
        elif is_lost:
            teller.finding("blobs", where, _FOUND_AGAIN, is_damage=False)
        if is_lost:
            continue
        done += file_bytes(record.size_bytes)
        count += 1
        teller.progress("blobs", min(done, total), total, "bytes")
    teller.facts(replicas=count)
    strangers = [blob for blob in _files(directory, teller) if not is_read(view.blob(blob))]
    for blob in strangers[:_STRANGERS_MAX]:
        what = "not counted here by the catalog: an upload that never ended, a copy on its way, or forgotten"
        teller.finding("blobs", _below(directory, blob), what, is_damage=False)
    if len(strangers) > _STRANGERS_MAX:
        what = (
            f"and {len(strangers) - _STRANGERS_MAX} more files that the catalog does not count here"
        )
        teller.finding("blobs", "blobs", what, is_damage=False)


def verify_blobs_alone(directory: Path, teller: Teller) -> None:
    """Every blob file by its own checksums: the catalog cannot say which ones must be here."""
    disk = ReadOnlyDisk()
    blobs = list(_files(directory, teller))
    for count, blob in enumerate(blobs, start=1):
        try:
            opened = OpenedFile(disk, blob_path(str(directory / "blobs"), blob), blob)
            try:
                opened.verify_all()
            finally:
                opened.close()
        except (Corruption, OSError) as error:
            teller.finding("blobs", _below(directory, blob), str(error))
        teller.progress("blobs", count, len(blobs), "files")
    teller.facts(replicas=len(blobs))


def _named(view: View) -> Iterator[BlobRecord]:
    after = b""
    while True:
        page = view.blobs(after, _PAGE)
        yield from page
        if len(page) < _PAGE:
            return
        after = page[-1].blob


def _files(directory: Path, teller: Teller) -> Iterator[BlobId]:
    """The ids of the blob files; what stands among them and is none is named."""
    root = directory / "blobs"
    for name in FAN_OUT:
        try:
            files = sorted(os.listdir(root / name))
        except FileNotFoundError:
            teller.finding("blobs", f"blobs/{name}", "the directory is missing")
            continue
        except OSError as error:
            if is_shortage(error):
                raise
            teller.finding("blobs", f"blobs/{name}", f"cannot be read: {error.strerror}")
            continue
        for file in files:
            blob = blob_id_of_name(file)
            if blob is None or blob[-1] != int(name, 16):
                what = "no name of a blob of this directory"
                teller.finding("blobs", f"blobs/{name}/{file}", what, is_damage=False)
            else:
                yield blob
    for name, what in (
        (TEMPORARY, "half written files of a process that was killed: the next start removes them"),
        (BEGUN, "copies that a resync had begun: it goes on with them"),
        (
            QUARANTINE,
            "replicas that failed their checks stay here until their blobs have enough good ones",
        ),
    ):
        count = sum(1 for path in (root / name).rglob("*") if path.is_file())
        if count:
            teller.finding("blobs", f"blobs/{name}", f"{count} files: {what}", is_damage=False)


def _below(directory: Path, blob: BlobId) -> str:
    return str(Path(blob_path(str(directory / "blobs"), blob)).relative_to(directory))


if __name__ == "__main__":
    main()
