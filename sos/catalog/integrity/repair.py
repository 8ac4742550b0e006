"""Rewrites a catalog whose only damage is in inline bodies, for `sos recover`.

Each corrupt body is taken from another member's catalog if an intact one is given. Otherwise the
body becomes a blob without holders. Its objects then remain, fail reads with an integrity error,
and are listed by the scrub.

Only a sole survivor may do this. The repaired catalog differs from that of every other survivor. If
members then compared their digests, an intact catalog could be judged the corrupt one.

``python -m sos.catalog.integrity.repair DIR [FILE...]`` writes the next generation without
switching to it, and prints a ``CatalogRepairResult`` as JSON. As with ``probe``, LMDB can kill the
process with a signal.
"""

import json
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from copy import replace
from itertools import islice
from pathlib import Path
from typing import Final

from sos.base.errors import EXIT_DAMAGE, EXIT_DISK, Corruption, Unavailable
from sos.catalog.integrity.audit import audit
from sos.catalog.rules.view import AddBlob, AddInline, AddMissingReplica, SetInlineCount
from sos.catalog.schema import keys, records, upload_records
from sos.catalog.schema.all_tables import OBJECT_TABLES
from sos.catalog.schema.extents import extents_of, pack_extents
from sos.catalog.schema.keys import is_pointer
from sos.catalog.schema.model import BlobId, BlobRecord, Extent, PartRecord
from sos.catalog.schema.records import CHECKSUM_BYTES, SUM_MODULUS, bad_row, is_sealed, record_hash
from sos.catalog.schema.results import CatalogRepairResult
from sos.catalog.store.catalog_store import check_format
from sos.catalog.store.environment import (
    DATA_FILE,
    Environment,
    LmdbError,
    Transaction,
    begin,
    check_length,
    generation_directory,
    make_generation,
    open_copy,
    open_writer,
    read_pointer,
    sync_path,
    translate_error,
    used_bytes,
)
from sos.catalog.store.reading.seek import rows_of
from sos.catalog.store.reading.views import View
from sos.catalog.store.writing.blob_writer import BlobRowWriter
from sos.catalog.store.writing.writer import RowWriter

_ROWS: Final = 10_000  # The rows per transaction, which take up to 160 MB.
_PROGRESS_ROWS: Final = 200_000
_NO_CRC: Final = bytes(8)


def repair_catalog(directory: Path, others: Sequence[View]) -> CatalogRepairResult:
    """Write the repaired generation. Raises: Corruption, LmdbError, OSError."""
    generation = read_pointer(directory)
    file = generation_directory(directory, generation) / DATA_FILE
    path = make_generation(directory, generation + 1)
    with (
        closing(open_copy(file)) as old,
        closing(open_writer(path, expected_bytes=used_bytes(old))) as new,
    ):
        check_length(old, file)
        copied_sum, skipped_sum = _copy_intact(begin(old), new)
        with View(begin(new), 0) as view:
            check_format(view)
            state = view.state()
        is_sum_right = (copied_sum + skipped_sum) % SUM_MODULUS == state.record_sum
        transaction = begin(new, write=True)
        repair = BodyRepair(RowWriter(transaction, replace(state, record_sum=copied_sum)))
        restored_count, lost_count = repair.repair_missing(others)
        # The record sum adds up the rows' stored checksums. If a body was damaged, its checksum may
        # be damaged too, which explains a wrong sum. Without such a body, a wrong sum means that
        # other rows are missing or stale.
        if not (is_sum_right or restored_count or lost_count):
            raise Corruption("records are missing or stale")
        audit(transaction, _refuse, lambda number: _report_progress("checking", number))
        transaction.commit()
        new.sync(True)
    sync_path(path)
    return CatalogRepairResult(state.index, state.term, lost_count, is_sum_right)


def _copy_intact(source: Transaction, target: Environment) -> tuple[int, int]:
    """Copy all rows except corrupt bodies. Return the record sums of the copied and skipped rows.

    Raises: Corruption.
    """
    rows = enumerate(rows_of(source, b"", b"\x00"))
    copied_sum = 0
    skipped_sum = 0
    while page := list(islice(rows, _ROWS)):
        transaction = begin(target, write=True)
        for number, (row_key, value) in page:
            _report_progress("copying", number)
            if _is_damaged_body(row_key, value):
                skipped_sum += int.from_bytes(value[:CHECKSUM_BYTES], "big")
            elif not transaction.put(row_key, value, append=True):
                raise Corruption(f"{keys.describe(row_key)}: out of order")
            elif row_key != keys.STATE_KEY:
                copied_sum += record_hash(value)
        transaction.commit()
    return copied_sum, skipped_sum


def _is_damaged_body(row_key: bytes, value: bytes) -> bool:
    """Return whether a row is a corrupt inline body. Raises: Corruption for other corrupt rows."""
    if is_sealed(row_key, value):
        return False
    if not row_key.startswith(keys.INLINE):
        raise bad_row(row_key, value)
    return True


class BodyRepair:
    """Handles the rows that reference an inline body which is missing from the catalog."""

    def __init__(self, rows: RowWriter) -> None:
        self._rows = rows
        self._blobs = BlobRowWriter(rows)

    def repair_missing(self, others: Sequence[View]) -> tuple[int, int]:
        """Replace the missing inline bodies. Return the numbers of restored and lost bodies."""
        references_by_body: dict[tuple[BlobId, int], list[bytes]] = {}
        for row_key, extent in self._references_without_body():
            references_by_body.setdefault((extent.blob, extent.size_bytes), []).append(row_key)
        restored_count = 0
        for (blob, size_bytes), rows in references_by_body.items():
            body = _intact_body(others, blob)
            if body is not None and len(body) == size_bytes:
                self._blobs.perform(AddInline(blob, body))
                self._blobs.perform(SetInlineCount(blob, len(rows)))
                restored_count += 1
            else:
                self._mark_lost(blob, size_bytes, rows)
        self._rows.finish()
        return restored_count, len(references_by_body) - restored_count

    def _mark_lost(self, blob: BlobId, size_bytes: int, rows: Sequence[bytes]) -> None:
        """Turn a lost inline body into a blob without holders."""
        for row_key in dict.fromkeys(rows):
            if row_key.startswith(keys.PART):
                part = self._rows.require_row(row_key, upload_records.decode_part)
                self._rows.replace(row_key, upload_records.encode_part(_not_inline(part, blob)))
            else:
                record = self._rows.require_row(row_key, records.decode_object)
                self._rows.replace(row_key, records.encode_object(replace(record, inline=False)))
        lost = BlobRecord(
            blob=blob, size_bytes=size_bytes, crc64=_NO_CRC, reference_count=len(rows), inline=False
        )
        self._blobs.perform(AddBlob(lost))
        for member in self._rows.members():
            self._blobs.perform(AddMissingReplica(member.node, blob, size_bytes))

    def _references_without_body(self) -> Iterator[tuple[bytes, Extent]]:
        """Yield each reference to a missing inline body, with the database key of its row."""
        for table in (*OBJECT_TABLES, keys.PART):
            decode = upload_records.decode_part if table == keys.PART else records.decode_object
            for row_key, value in self._rows.scan_rows(table, table):
                if is_pointer(row_key):
                    continue
                for extent in extents_of(decode(row_key, value)):
                    if extent.inline and self._rows.inline_row(extent.blob) is None:
                        yield row_key, extent


def _not_inline(part: PartRecord, blob: BlobId) -> PartRecord:
    if not part.packed_extents:
        return replace(part, inline=False)
    extents = (
        extent._replace(inline=False) if extent.blob == blob else extent
        for extent in extents_of(part)
    )
    return replace(part, packed_extents=pack_extents(extents))


def _intact_body(catalogs: Sequence[View], blob: BlobId) -> bytes | None:
    """Return the body from any catalog that has it intact.

    The catalog's age does not matter: an id always names the same bytes, and the checksum covers
    the id.
    """
    for catalog in catalogs:
        with suppress(Corruption, LmdbError):
            if (body := catalog.inline_body(blob)) is not None:
                return body
    return None


def _refuse(where: str, what: str) -> None:
    raise Corruption(f"{where} {what}".strip())


def _report_progress(phase: str, rows: int) -> None:
    if rows and rows % _PROGRESS_ROWS == 0:
        sys.stderr.write(f"{phase} the catalog: {rows:,} records\n")


def main() -> int:
    """Run the repair and return the exit code. The reason for a failure goes to standard output."""
    try:
        directory, *files = map(Path, sys.argv[1:])
        with ExitStack() as stack:
            opened = [stack.enter_context(closing(open_copy(file))) for file in files]
            result = repair_catalog(
                directory,
                [stack.enter_context(View(begin(environment), 0)) for environment in opened],
            )
    except (Corruption, LmdbError, OSError, Unavailable) as error:
        sys.stdout.write(f"{error}\n")
        meaning = translate_error(error) if isinstance(error, LmdbError) else error
        return EXIT_DAMAGE if isinstance(meaning, Corruption | FileNotFoundError) else EXIT_DISK
    sys.stdout.write(json.dumps(result))
    return 0


if __name__ == "__main__":
    sys.exit(main())
