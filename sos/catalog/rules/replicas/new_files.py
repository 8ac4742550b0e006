"""The conditions for registering new blob files, shared by uploads, encoding and repair. Pure."""

from collections.abc import Sequence

from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.rules.view import CatalogView
from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.model import BlobId, BlobRecord, Fragment
from sos.catalog.schema.replicas.holder_sets import HOLDER_INDEX
from sos.catalog.schema.results import Rejection
from sos.shared.redundancy import Scheme


def id_refusal(view: CatalogView, blob: BlobId) -> Rejection | None:
    """Return why a new file cannot be registered under this id, or None.

    Garbage collection may unlink the file of a forgotten blob, and any unreferenced file whose id
    is below the GC watermark. Registering such an id could reference a file that no longer exists.
    """
    if view.is_taken(blob) or view.was_forgotten(blob):
        return Rejection.BLOB_ALREADY_NAMED
    if first_index_of(blob) < view.gc_watermark():
        return Rejection.BLOB_BELOW_FLOOR
    return None


def due_scheme(view: CatalogView) -> Scheme | None:
    """Return the scheme in which a blob may be encoded at this log index, if any."""
    if (scheme := placement_policy(view).erasure) is None:
        return None
    # Repair finds encoded blobs only through the holder index, so its backfill must have ended.
    index = view.get(HOLDER_INDEX, None)
    is_index_complete = index is not None and index.position is None
    return scheme if is_index_complete else None


def is_complete(record: BlobRecord) -> bool:
    """Return whether an encoded blob has all fragments, and the data fragments add up to it."""
    scheme = record.scheme
    fragments = record.fragments
    assert scheme is not None
    data_bytes = sum(fragment.size_bytes for fragment in fragments[: scheme.data])
    return len(fragments) == scheme.total and data_bytes == record.size_bytes


def can_list(view: CatalogView, record: BlobRecord, new: Sequence[Fragment]) -> bool:
    """Return whether ``record``, which includes the ``new`` fragments, may be stored."""
    return _are_fresh(view, record, new) and _are_staying(view, new) and _are_apart(record)


def _are_fresh(view: CatalogView, record: BlobRecord, new: Sequence[Fragment]) -> bool:
    """Return whether each new fragment has a distinct id that can still be registered."""
    ids = {fragment.blob for fragment in new} - {record.blob}
    return len(ids) == len(new) and all(id_refusal(view, blob) is None for blob in ids)


def _are_staying(view: CatalogView, new: Sequence[Fragment]) -> bool:
    """Return whether each new fragment is on a member that is not being removed."""
    staying = {member.node for member in view.members() if not member.leaving}
    return all(fragment.holder in staying for fragment in new)


def _are_apart(record: BlobRecord) -> bool:
    """Return whether no node holds two fragments of the blob."""
    return len(set(record.nodes)) == len(record.nodes)
