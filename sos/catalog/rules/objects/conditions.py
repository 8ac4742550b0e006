"""Evaluates S3's preconditions on writes, deletes and copy sources. Pure.

A write is compared with the current version. A current delete marker counts as absent. If-Match on
an absent key is a 404, not a 412.

The Raft log orders racing writers, so only CompleteMultipartUpload needs a 409
ConditionalRequestConflict. It gets one if its condition holds, but the key's current version has
changed since the upload was created.
"""

from copy import replace

from sos.catalog.schema.model import CopySourceCondition, ObjectRecord, WriteCondition
from sos.catalog.schema.results import Rejection


def write_refusal(condition: WriteCondition, current: ObjectRecord | None) -> Rejection | None:
    """Return why ``condition`` forbids replacing or deleting ``current``, or None.

    A delete marker counts as absent. If-Match on an absent key gives 404, not 412 (S3 API:
    PutObject).
    """
    if current is not None and current.is_marker:
        current = None
    match = condition.if_match
    if match is not None:
        if current is None:
            return Rejection.NO_SUCH_KEY
        if match not in ("*", current.etag):
            return Rejection.PRECONDITION_FAILED_IF_MATCH
    if condition.if_none_match_any and current is not None:
        return Rejection.PRECONDITION_FAILED_IF_NONE_MATCH
    return None


def without_future(condition: CopySourceCondition, now_ms: int) -> CopySourceCondition:
    """Drop an If-Modified-Since that is in the future (RFC 9110, 13.1.3), before proposing."""
    since_s = condition.if_modified_since_s
    if since_s is None or since_s <= now_ms // 1000:
        return condition
    return replace(condition, if_modified_since_s=None)


def source_allows(condition: CopySourceCondition, source: ObjectRecord) -> bool:
    """Evaluate ``x-amz-copy-source-if-*`` as in RFC 9110, 13.2.2, in whole seconds."""
    modified_s = source.modified_ms // 1000
    if condition.if_match is not None:
        if not _names(condition.if_match, source.etag):
            return False
    elif (
        condition.if_unmodified_since_s is not None and modified_s > condition.if_unmodified_since_s
    ):
        return False
    if condition.if_none_match is not None:
        return not _names(condition.if_none_match, source.etag)
    return condition.if_modified_since_s is None or modified_s > condition.if_modified_since_s


def key_allows(condition: CopySourceCondition, current: ObjectRecord | None) -> bool:
    """Like ``source_allows``, for a key that may be absent. See ``KeyCondition``."""
    if current is None or current.is_marker:
        return condition.if_match is None and condition.if_modified_since_s is None
    return source_allows(condition, current)


def _names(etags: tuple[str, ...], etag: str) -> bool:
    return etag in etags or "*" in etags
