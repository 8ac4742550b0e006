"""The conditions for listing new files, which uploads, encoding and repair share. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from sos.catalog.rules.placement import placement_policy
from sos.catalog.rules.view import CatalogView
from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.model import BlobId, BlobRecord, Fragment, Scheme
from sos.catalog.schema.replicas.holder_sets import HOLDER_INDEX
from sos.catalog.schema.results import Rejection


def id_refusal(view: CatalogView, blob: BlobId) -> Rejection | None:
    """Return why a new file cannot be registered under this id, or None."""
    if view.is_taken(blob) or view.was_forgotten(blob):
        return Rejection.BLOB_ALREADY_NAMED
    if first_index_of(blob) < view.gc_watermark():
        return Rejection.BLOB_BELOW_FLOOR
    return None


def due_scheme(view: CatalogView) -> Scheme | None:
    """Return the scheme in which a blob may be encoded at this log index, if any."""
    if (scheme := placement_policy(view).erasure) is None:
        return None
    index = view.get(HOLDER_INDEX, None)  # Repair finds encoded blobs only there.
    return scheme if index is not None and index.position is None else None


def is_complete(record: BlobRecord) -> bool:
    """Return whether an encoded blob has all fragments, and the data fragments add up to it."""
    scheme = record.scheme
    fragments = record.fragments
    assert scheme is not None
    data_bytes = sum(one.size_bytes for one in fragments[: scheme.data])
    return len(fragments) == scheme.total and data_bytes == record.size_bytes


def can_list(view: CatalogView, record: BlobRecord, new: Sequence[Fragment]) -> bool:
    """Return whether ``record``, which includes the ``new`` fragments, may be stored."""
    return _are_fresh(view, record, new) and _are_staying(view, new) and _are_apart(record)


def _are_fresh(view: CatalogView, record: BlobRecord, new: Sequence[Fragment]) -> bool:
    ids = {one.blob for one in new} - {record.blob}
    return len(ids) == len(new) and all(id_refusal(view, blob) is None for blob in ids)


def _are_staying(view: CatalogView, new: Sequence[Fragment]) -> bool:
    staying = {member.node for member in view.members() if not member.leaving}
    return all(one.holder in staying for one in new)


def _are_apart(record: BlobRecord) -> bool:
    return len(set(record.nodes)) == len(record.nodes)
