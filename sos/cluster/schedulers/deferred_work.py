"""Proposes empty log entries while the catalog has deferred work.

Each applied entry does one batch of that work. Without these entries the work would stop in an idle
cluster, and also while full disks keep clients from writing.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from sos.catalog.schema.commands import RaiseGcWatermark
from sos.catalog.store.reading.views import View
from sos.cluster.schedulers.steps import StepWork
from sos.status.status_types import Pending


def _indexes(view: View) -> Iterator[Pending]:
    if (encodable := view.encodable()) is not None and encodable.position is not None:
        yield Pending("erasure-index", "backfill")
    if view.discarded_lists():
        yield Pending("missing-replica-lists", "cleanup")


def _parts(view: View) -> Iterator[Pending]:
    if view.is_releasing():
        yield Pending("released-parts", "cleanup")


def _empty_entry(view: View, pending: Iterable[Pending]) -> Iterator[RaiseGcWatermark]:
    """Yield a command without effect if work is pending.

    It sets the GC watermark to its current value. A new command type would prevent a downgrade.
    """
    if any(pending):
        yield RaiseGcWatermark(watermark_index=view.gc_watermark())


INDEX_BACKFILLS: Final = StepWork(
    due=lambda view, _: _empty_entry(view, _indexes(view)),
    following=lambda view, *_: next(_empty_entry(view, _indexes(view)), None),
    pending=_indexes,
)
DEFERRED_PARTS: Final = StepWork(
    due=lambda view, _: _empty_entry(view, _parts(view)), pending=_parts
)
