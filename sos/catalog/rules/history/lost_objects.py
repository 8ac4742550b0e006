"""Decides what a rollback does with an object whose data is known to be lost. Pure.

An object is lost if the catalog lists too few holders for its blob, or for one of its parts. An
inline body is never lost, because it is in the catalog itself. If `sos recover` cannot repair an
inline body, it turns the body into a blob without holders. Learners do not count as holders,
because apply cannot know them.

A fork replaces nothing, so it shares lost objects like all others.
"""

from sos.catalog.redundancy import Redundancy
from sos.catalog.rules.replicas.blob import extents_of_version
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.rules.view import CatalogView
from sos.catalog.schema.model import BlobId, ObjectRecord
from sos.catalog.schema.snapshots.bucket_tasks import LostObject


class Losses:
    """Finds the objects that are lost according to one view of the catalog."""

    def __init__(self, view: CatalogView) -> None:
        self._view = view
        self.redundancy = Redundancy(placement_policy(view), view.members())

    def of_rollback(
        self, key: str, *, current: ObjectRecord | None, restored: ObjectRecord | None
    ) -> LostObject | None:
        """Return None unless ``restored`` is lost.

        A readable ``current`` object is kept. In a versioned bucket it would survive as an old
        version, but every plain GET of the key would fail. Without such an object, the lost one is
        restored, so that `sos restore --missing` makes the key readable again.
        """
        if restored is None or not self._is_lost(restored):
            return None
        is_kept = current is not None and not current.is_marker and not self._is_lost(current)
        return LostObject(key=key, is_kept=is_kept)

    def _is_lost(self, record: ObjectRecord) -> bool:
        extents = extents_of_version(self._view, record)
        return any(self._is_blob_lost(extent.blob) for extent in extents if not extent.inline)

    def _is_blob_lost(self, blob: BlobId) -> bool:
        record = self._view.blob_file(blob)
        return record is not None and self.redundancy.of(record.scheme).is_lost(record.nodes)
