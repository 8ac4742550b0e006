"""Reads the state of mirrors, and the bodies that they hold. Pure."""

from sos.catalog.rules.history.reads import bucket_rows
from sos.catalog.rules.view import CatalogView, Rows
from sos.catalog.schema.mirroring.mirror_tables import HELD_BODIES, MIRRORS
from sos.catalog.schema.mirroring.mirrors import MirrorRecord
from sos.catalog.schema.model import BucketRecord, ObjectRecord
from sos.catalog.schema.tables import RUNNING_TASKS


def mirrors(view: Rows) -> list[MirrorRecord]:
    """Return all mirrors by name, after the record ``ALL_BUCKETS`` if there is one."""
    return [MIRRORS.decode(*row) for row in view.scan_rows(MIRRORS.prefix, MIRRORS.prefix)]


def is_applying(view: Rows, mirror: MirrorRecord) -> bool:
    """Return whether a task is applying the mirror's round."""
    return view.get(RUNNING_TASKS, mirror.bucket) is not None


def staging_mirror(view: Rows, bucket: str, round_id: int) -> MirrorRecord | None:
    """Return the mirror of ``bucket`` if this round is open, and may change or be committed.

    The result is None while the mirror is paused, or a task is applying the round.
    """
    mirror = view.get(MIRRORS, bucket)
    if mirror is None or mirror.round is None or mirror.round.round_id != round_id:
        return None
    return None if mirror.is_paused or is_applying(view, mirror) else mirror


def existing_bucket(view: CatalogView, name: str) -> BucketRecord:
    """Return the bucket of a mirror or of its open round."""
    bucket = view.bucket(name)
    assert bucket is not None, "a bucket of a mirror was deleted"
    return bucket


def find_body(
    view: CatalogView, mirror: MirrorRecord, identity: bytes, key: str = ""
) -> ObjectRecord | None:
    """Return a current or staged object whose body's identity starts with ``identity``.

    A body that is too small for the index is found only at ``key``.
    """
    bucket = view.bucket(mirror.bucket)
    owners = {} if bucket is None else {mirror.mirror_id: bucket.bucket_id}
    if mirror.round is not None:
        owners[mirror.round.round_id] = mirror.round.round_id
    for owner_id, bucket_id in owners.items():
        held = next(bucket_rows(view, HELD_BODIES, owner_id, identity), None)
        holder = held.key if held is not None and held.identity.startswith(identity) else key
        record = view.object(bucket_id, holder) if holder else None
        if record and record.origin and record.origin.digest.startswith(identity):
            return None if record.is_marker else record
    return None
