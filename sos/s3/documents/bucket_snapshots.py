"""The cursors and answers of the snapshot API (docs/reference/admin-api.md). Pure."""

import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from sos.catalog.rules.history.log_blocks import CURSOR_BYTES
from sos.catalog.rules.history.reads import DiffPage, window_start_ms
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.snapshots.bucket_tasks import BucketTask, LostObject
from sos.catalog.schema.snapshots.history import BucketSnapshot, ReleaseState
from sos.s3.error_map import Subject, s3_error_for
from sos.s3.errors import AccessDenied, InvalidArgument, InvalidRequest, S3Error
from sos.s3.protocol.xml import render_owner
from sos.shared.dates import format_iso
from sos.shared.differences import ProtectionDifference
from sos.shared.xml_text import document, element

if TYPE_CHECKING:
    from sos.catalog.store.listing.list_past import PastPage
    from sos.service.buckets.snapshots import SnapshotPage

Json = dict[str, object]
_KEEP_ENCRYPTION: Final = (
    "To accept such objects as they are, add --keep-encryption (in the API, keep-encryption=true)."
)
_LIST_CURSOR: Final = re.compile(r"([0-9a-f]{16}[a-z0-9.-]{1,63})?")
_PAST_CURSOR: Final = re.compile(r"([0-9a-f]{16}.{1,1024})?", re.DOTALL)
_DIFF_CURSOR: Final = re.compile(rf"([0-9a-f]{{{2 * CURSOR_BYTES}}})?")


def parse_list_cursor(text: str) -> tuple[int, str]:
    """Return the number and name of the last snapshot of a page. Raises: InvalidArgument."""
    _check_cursor(_LIST_CURSOR, text)
    return int(text[:16] or "0", 16), text[16:]


def parse_past_cursor(text: str) -> tuple[int, str]:
    """Return the number and key at which a listing continues. Raises: InvalidArgument."""
    _check_cursor(_PAST_CURSOR, text)
    return int(text[:16] or "0", 16), text[16:]


def parse_diff_cursor(text: str) -> bytes:
    """Return the position in a diff. Raises: InvalidArgument."""
    _check_cursor(_DIFF_CURSOR, text)
    return bytes.fromhex(text)


def _check_cursor(form: re.Pattern[str], text: str) -> None:
    if not form.fullmatch(text):
        raise InvalidArgument("after", text, message="The cursor is not from an earlier page.")


def _list_cursor(last: BucketSnapshot) -> str:
    return f"{last.number:016x}{last.name}"


def snapshot_json(snapshot: BucketSnapshot) -> Json:
    document = _fields(snapshot, "name", "alias", "time_ms", "created_ms", "creator")
    if snapshot.release is not ReleaseState.NONE:
        document["release"] = snapshot.release.name.lower()
    return document


def page_json(page: SnapshotPage) -> Json:
    history = page.bucket.history
    window = page.bucket.window
    since_ms = window and window_start_ms(window, page.now_ms)
    return {
        "snapshots": [snapshot_json(snapshot) for snapshot in page.snapshots],
        "next": page.last and _list_cursor(page.last),
        "retained_bytes": 0 if history is None else history.retained_bytes,
        "history": window and {"keep_s": window.keep_s, "since_ms": since_ms},
        "schedule": page.schedule and _fields(page.schedule, "every_s", "keep"),
        "tasks": [task_json(task) for task in page.tasks],
        **({"website_pin": page.served.name} if page.served else {}),
    }


def diff_json(page: DiffPage, lost_objects: Mapping[str, LostObject]) -> Json:
    changes: list[Json] = []
    for key, old, new in page.differences:
        record = new or old
        assert record is not None
        change = "added" if old is None else "deleted" if new is None else "changed"
        changes.append({"key": key, "change": change, "size": record.size_bytes})
        if lost := lost_objects.get(key):
            changes[-1] |= {"is_lost": True, "is_kept": lost.is_kept}
    return {"changes": changes, "next": None if page.cursor is None else page.cursor.hex()}


def past_json(page: PastPage, keep_s: int) -> Json:
    found, cursor = page
    objects = [
        _fields(past, "key", "alias", "snapshot", "replaced_ms", "expires_ms")
        | _fields(past.record, "modified_ms")
        | {"size": past.record.size_bytes, "etag": f'"{past.record.etag}"'}
        for past in found
    ]
    following = cursor and f"{cursor[0]:016x}{cursor[1]}"
    return {"objects": objects, "next": following, "history_keep_s": keep_s}


def task_error(task: BucketTask) -> S3Error | None:
    """Return why a task was refused, or None."""
    if task.refusal is None:
        return None
    if task.refusal is Rejection.SOURCE_IN_CLEAR:
        return InvalidRequest(
            message=f"An object is not encrypted, which a default now requires. {_KEEP_ENCRYPTION}"
        )
    if task.refusal is Rejection.CUSTOMER_KEYS_BLOCKED:
        return AccessDenied(
            message=f"An object uses SSE-C, which the bucket now blocks. {_KEEP_ENCRYPTION}"
        )
    return s3_error_for(task.refusal, Subject(bucket=task.target, key=task.refused_key))


def task_json(
    task: BucketTask, differences: Sequence[ProtectionDifference] = (), *, may_list: bool = False
) -> Json:
    """Render a task. Only a caller who ``may_list`` the bucket gets the keys of lost objects."""
    lost_objects = task.lost_objects if may_list else ()
    error = None
    if cause := task_error(task):
        error = {"code": cause.code, "message": cause.message, "key": task.refused_key}
    return {
        "id": str(task.task_id),
        "kind": task.kind.name.lower(),
        "state": task.phase.name.lower(),
        **_fields(task, "bucket", "target", "snapshot", "undo_snapshot", "prefix"),
        **_fields(task, "total", "restored", "deleted", "lost_count"),
        "lost_objects": [_fields(lost, "key", "is_kept") for lost in lost_objects],
        "error": error,
        "protection_differences": [difference.as_json() for difference in differences],
    }


def _fields(record: object, *names: str) -> Json:
    return {name: getattr(record, name) for name in names}


def render_tigris_list(page: SnapshotPage, owner_id: str) -> bytes:
    """Render snapshots as Tigris does: as buckets named ``VERSION; name=NAME``."""
    parts = [render_owner(owner_id), "<Buckets>"]
    for snapshot in page.snapshots:
        name = element("Name", f"{snapshot.name}; name={snapshot.name}")
        created = element("CreationDate", format_iso(snapshot.time_ms // 1000))
        parts.append(f"<Bucket>{name}{created}</Bucket>")
    parts.append("</Buckets>")
    if page.last is not None:
        parts.append(element("ContinuationToken", _list_cursor(page.last)))
    return document("ListAllMyBucketsResult", *parts)
