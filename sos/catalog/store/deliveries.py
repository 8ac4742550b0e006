"""Reads the positions of webhook delivery from a view."""

from __future__ import annotations

from itertools import islice

from sos.catalog.schema.feed.deliveries import BucketDeliveries
from sos.catalog.schema.tables import DELIVERIES
from sos.catalog.store.views import View


def list_deliveries(view: View, *, after: str = "", limit: int) -> list[BucketDeliveries]:
    """Return the rows of the buckets after the name ``after``, sorted by name."""
    rows = view.scan_rows(DELIVERIES.prefix, DELIVERIES.row_key(after) + b"\0")
    return [DELIVERIES.decode(*row) for row in islice(rows, limit)]
