"""Audits the index of blobs by holder set against the blob rows."""

from collections import Counter
from contextlib import suppress
from typing import Final

from sos.base.errors import Corruption
from sos.catalog.schema.model import BlobRecord, NodeId
from sos.catalog.schema.replicas.holder_sets import (
    BLOBS_BY_HOLDERS,
    HOLDER_INDEX,
    HOLDER_SETS,
    HolderIndexState,
    indexed_prefix,
    set_key,
)
from sos.catalog.store.environment import Transaction
from sos.catalog.store.reading.row_reader import RowReader
from sos.shared.redundancy import Scheme

HOLDER_TABLES: Final = frozenset({HOLDER_INDEX.prefix, HOLDER_SETS.prefix, BLOBS_BY_HOLDERS})
_Set = tuple[tuple[NodeId, ...], Scheme | None]


class HolderAudit:
    """Collects the totals of one scan. Its memory use grows with the number of holder sets."""

    def __init__(self, transaction: Transaction) -> None:
        self._transaction = transaction
        self._state: HolderIndexState | None = None
        row_key = HOLDER_INDEX.row_key(None)
        with suppress(Corruption):  # The scan reports the row when it gets there.
            if (stored := transaction.get(row_key)) is not None:
                self._state = HOLDER_INDEX.decode(row_key, stored)
        self._blobs: Counter[_Set] = Counter()
        self._bytes: Counter[_Set] = Counter()
        self._counters: dict[_Set, tuple[int, int]] = {}
        self._index_rows = 0

    def take_blob(self, blob: BlobRecord) -> str:
        """Count a blob. Return a description of what is wrong with its index row, or ""."""
        if self._state is None or not self._state.covers(blob.blob):
            return ""
        self._blobs[blob.nodes, blob.scheme] += 1
        self._bytes[blob.nodes, blob.scheme] += blob.size_bytes
        if self._transaction.get(indexed_prefix(blob.nodes, blob.scheme) + blob.blob) is None:
            return "is not indexed under its holders"
        return ""

    def take_row(self, row_key: bytes, value: bytes) -> str:
        """Count a row of ``HOLDER_TABLES``. Return a description of any problem, or ""."""
        if row_key.startswith(BLOBS_BY_HOLDERS):
            self._index_rows += 1
        elif row_key.startswith(HOLDER_SETS.prefix):
            counter = HOLDER_SETS.decode(row_key, value)
            self._counters[counter.holders, counter.scheme] = counter.blob_count, counter.size_bytes
            if row_key != HOLDER_SETS.row_key(set_key(counter.holders, counter.scheme)):
                return "is not stored under its holders"
        else:
            HOLDER_INDEX.decode(row_key, value)
        return ""

    def missing_replicas(self) -> dict[NodeId, tuple[int, int]]:
        """Return the blobs and bytes that each member lacks, if the index counts them."""
        rows = RowReader(self._transaction)
        if self._state is None or not self._state.counts_missing(rows.level()):
            return {}

        def lacking(node: NodeId, totals: Counter[_Set]) -> int:
            return sum(
                total
                for (holders, scheme), total in totals.items()
                if scheme is None and node not in holders
            )

        nodes = [member.node for member in rows.members()]
        return {node: (lacking(node, self._blobs), lacking(node, self._bytes)) for node in nodes}

    def compare(self) -> list[str]:
        """Return the differences between the blob rows and the index."""
        problems = []
        if self._index_rows != self._blobs.total():
            problems.append(
                f"holder index: it has {self._index_rows} rows for {self._blobs.total()} blobs"
            )
        holder_sets = self._blobs.keys() | self._counters.keys()
        for holders, scheme in sorted(holder_sets, key=lambda holder_set: set_key(*holder_set)):
            found = self._blobs[holders, scheme], self._bytes[holders, scheme]
            counted = self._counters.get((holders, scheme))
            if found != counted:
                problems.append(
                    f"blobs held by {', '.join(holders) or 'no node'}: the rows give {found}, "
                    f"but the counter gives {counted}"
                )
        return problems
