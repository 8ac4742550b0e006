"""Reads which blobs list a node as a holder.

The inventory reads every blob row, so this module decodes only a few fields and builds no records.
"""

from typing import Final, Literal

from msgspec import DecodeError, Raw, Struct
from msgspec.msgpack import Decoder

from sos.catalog.schema import keys
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.catalog.schema.records import decode_blob, unseal
from sos.catalog.store.reading.views import View


class Holdings(Struct, frozen=True):
    """What the blob rows up to the id ``through`` say about one node."""

    held: set[BlobId]
    row_count: int
    through: bytes


class _BlobFields(Struct, array_like=True, gc=False):
    """The first fields of ``records.encode_blob``. The raw ones are skipped."""

    tag: Literal[35]
    version: Literal[1, 2]
    size_bytes: int
    crc64: Raw
    reference_count: int
    holders: tuple[NodeId, ...]


_decode_fields: Final = Decoder(_BlobFields).decode


def read_holdings(view: View, node: NodeId, after: bytes, through: bytes, limit: int) -> Holdings:
    """Read at most ``limit`` rows above ``after`` and up to ``through``. Raises: Corruption."""
    held: set[BlobId] = set()
    row_count = 0
    last_key = keys.BLOB + through
    row: _BlobFields | BlobRecord
    for row_key, value in view.scan_rows(keys.BLOB, keys.BLOB + after + b"\x00"):
        try:
            row = _decode_fields(unseal(row_key, value))
        except DecodeError:
            row = decode_blob(row_key, value)  # This tells a newer format from corruption.
        if row_key > last_key:
            break
        if node in row.holders:
            held.add(BlobId(row_key.removeprefix(keys.BLOB)))
        row_count += 1
        if row_count == limit:
            return Holdings(held, row_count, row_key.removeprefix(keys.BLOB))
    return Holdings(held, row_count, through)
