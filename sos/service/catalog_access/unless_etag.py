"""``If-None-Match: ETAG`` on a write, built from the conditions that apply evaluates. Pure.

The gateway reads the key's ETag, and proposes the write on the condition that the key still has
that ETag. The write is therefore atomic.
"""

from typing import Final

from sos.catalog.schema.model import ObjectRecord, WriteCondition
from sos.catalog.schema.results import Rejection

CONDITION_REJECTIONS: Final = (
    Rejection.NO_SUCH_KEY,
    Rejection.PRECONDITION_FAILED_IF_MATCH,
    Rejection.PRECONDITION_FAILED_IF_NONE_MATCH,
)


class UnlessETag(WriteCondition, frozen=True, kw_only=True):
    """Holds unless the key has ``etag``. ``CatalogSession.propose`` replaces it by ``pinned``."""

    etag: str

    def holds(self, current: ObjectRecord | None) -> bool:
        return current is None or current.is_marker or current.etag != self.etag

    def pinned(self, current: ObjectRecord | None) -> WriteCondition:
        """Return a condition that implies this one, and has the same outcome for ``current``.

        If this condition fails for ``current``, the returned one can never hold. It is still worth
        proposing, because apply then returns the saved result of any earlier attempt.
        """
        if current is None or current.is_marker:
            return WriteCondition(if_none_match_any=True)
        return WriteCondition(if_match=current.etag, if_none_match_any=not self.holds(current))
