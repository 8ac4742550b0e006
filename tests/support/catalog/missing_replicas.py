"""Reads the missing-replica rows, which apply keeps below level 10."""

from sos.catalog.schema import keys, records
from sos.catalog.schema.fields import ID_BYTES
from sos.catalog.schema.model import BlobId, NodeId
from sos.catalog.store.reading.views import View


def missing_replica_rows(view: View, node: NodeId) -> dict[BlobId, int]:
    """Return the size of each blob that has a valid row for ``node``, in the order of the ids."""
    state = view.holder_index()
    if state is not None and (state.is_partial or state.counts_missing(view.level())):
        return {}  # Later entries delete the remaining rows.
    table = keys.missing_replica_prefix(node)
    return {
        BlobId(row_key[-ID_BYTES:]): records.decode_missing_replica(row_key, value)
        for row_key, value in view.scan_rows(table, table)
    }
