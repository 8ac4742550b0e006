"""Audits the identity tables: each record has its index entries, and each entry its record."""

from typing import Final

from sos.catalog.schema.keys import PREFIX_BYTES
from sos.catalog.schema.model import AccessKeyRecord
from sos.catalog.schema.security.identities import AnyRecord, IndexEntry, id_of
from sos.catalog.schema.security.identity_tables import (
    IDENTITIES,
    IDENTITY_INDEX,
    TABLE_OF,
    index_keys,
)
from sos.catalog.schema.tables import TABLES_BY_PREFIX
from sos.catalog.store.reading.row_reader import RowReader

IDENTITY_TABLES: Final = {IDENTITY_INDEX.prefix, *(table.prefix for table in TABLE_OF.values())}


def identity_problem(rows: RowReader, row_key: bytes, stored: bytes) -> str:
    """Describe what is wrong with a row of ``IDENTITY_TABLES``, or return ""."""
    record: AnyRecord | IndexEntry = TABLES_BY_PREFIX[row_key[:PREFIX_BYTES]].decode(
        row_key, stored
    )
    if isinstance(record, IndexEntry):
        targets = (rows.get(table, record.target) for table in TABLE_OF.values())
        is_derived = any(row_key[PREFIX_BYTES:] in index_keys(target) for target in targets)
        return "" if is_derived else "is an index entry that belongs to no record"
    if isinstance(record, AccessKeyRecord):
        if not record.incarnation:
            return ""
        if record.user and rows.get(IDENTITIES, record.user) is None:
            return "is the key of a user that has no row"
    entry = IndexEntry(id_of(record))
    if any(rows.get(IDENTITY_INDEX, key) != entry for key in index_keys(record)):
        return "is missing from the identity index"
    return ""
