"""Reads a node's dropped rows from a view."""

from collections.abc import Iterable
from itertools import islice

from sos.catalog.rules.replicas.drops import Fences, fenced, may_have_drops
from sos.catalog.schema.model import BlobId, NodeId
from sos.catalog.schema.replicas.drop_tables import DROPPED, dropped_prefix
from sos.catalog.store.reading.views import View


def list_dropped(view: View, node: NodeId, *, after: bytes = b"", limit: int) -> dict[BlobId, int]:
    """Return the node's dropped blobs with ids above ``after``, in order, with their log index."""
    prefix = dropped_prefix(node)
    rows = view.scan_rows(prefix, prefix + after + b"\x00")
    return {
        BlobId(row_key[len(prefix) :]): DROPPED.decode(row_key, value).index
        for row_key, value in islice(rows, limit)
    }


def read_fences(view: View, node: NodeId, blobs: Iterable[BlobId]) -> Fences:
    """Return the blobs among ``blobs`` that have a dropped row, with the view's applied index.

    Call this before checking that the files exist, so that apply can detect a drop after the check.
    Without a placement policy the index is 0, so that the report keeps its released format.
    """
    if not may_have_drops(view):
        return Fences()
    return Fences(view.applied_index, fenced(view, node, blobs))
