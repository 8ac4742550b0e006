"""Reads all object records of a bucket in pages: objects, versions and before-images."""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from sos.catalog.schema import keys, records
from sos.catalog.schema.all_tables import OBJECT_TABLES
from sos.catalog.schema.model import ObjectRecord
from sos.catalog.store.listing.list_objects import rows_from
from sos.catalog.store.reading.views import View

# The walk of ``keys.OBJECT`` includes the rows of long keys.
RECORD_TABLES: Final = tuple(table for table in OBJECT_TABLES if table != keys.OBJECT_DEEP)


def records_after(
    view: View, *, bucket_id: int, table: bytes, after: bytes, limit: int
) -> list[tuple[bytes, ObjectRecord]]:
    """Return the bucket's next records in one of ``RECORD_TABLES``, each with its ``after``."""
    rows: Iterator[tuple[bytes, bytes, bytes]]
    if table == keys.OBJECT:
        rows = rows_from(view.transaction, bucket_id, after + b"\x00")
    else:
        prefix = table + bucket_id.to_bytes(8, "big")
        rows = ((row[0], *row) for row in view.scan_rows(prefix, max(prefix, after + b"\x00")))
    return [(place, records.decode_object(*row)) for place, *row in islice(rows, limit)]
