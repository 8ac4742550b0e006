"""The rules that add, change, promote and remove mirrors. Pure.

``EndMirror`` is refused during a switch, and discards a staged round. The bucket stays at its base.

Apply cannot parse policies, so the admin route plans a *handover*: the finished settings,
versioning, quota and pause. Apply rejects it if the source's settings or the bucket's access have
changed since, and the command plans again. Without a handover, a promotion stores the base's
documents unmapped, as in level 14.
"""

from copy import replace

from sos.base.features import LEVEL_PROTECTION, LEVEL_TRUSTED_TIME
from sos.catalog.rules.buckets.bucket import name_refusal
from sos.catalog.rules.buckets.leading_slash import copy_slash_obstacle
from sos.catalog.rules.history.snapshots import add_snapshot, begin_history
from sos.catalog.rules.mirror.reads import existing_bucket, is_applying
from sos.catalog.rules.mirror.settings import (
    basis_of,
    released_handover,
    switch_access,
    with_settings,
)
from sos.catalog.rules.mirror.staging import discard_round
from sos.catalog.rules.objects.versions import has_lock
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.security.master_keys import secret_refusal
from sos.catalog.rules.view import (
    CatalogView,
    Decision,
    DeleteRow,
    PutBucket,
    PutRow,
    Write,
)
from sos.catalog.schema.backups import LifecyclePause, PauseReason
from sos.catalog.schema.commands import Position
from sos.catalog.schema.mirroring.mirror_tables import (
    INHERITED_DENIES,
    LEFTOVERS,
    MIRRORS,
    InheritedDenies,
    Leftover,
)
from sos.catalog.schema.mirroring.mirrors import (
    HISTORY_DEFAULT_S,
    MIRRORS_MAX,
    AddMirror,
    ChangeMirror,
    EndMirror,
    Handover,
    MirrorAccess,
    MirrorRecord,
    is_staging,
)
from sos.catalog.schema.model import (
    AccountId,
    BucketRecord,
    BucketSetting,
    Quota,
    Versioning,
    Window,
)
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.snapshots.history import BucketSnapshot
from sos.catalog.schema.tables import LIFECYCLE_PAUSES
from sos.shared.mirrors import ALL_BUCKETS


@rule_for(AddMirror)
def decide_add_mirror(view: CatalogView, command: AddMirror, position: Position) -> Decision:
    """Add the record, and create or adopt its bucket."""
    name = command.bucket
    source = command.source
    access = command.access
    if view.get(MIRRORS, name) is not None or is_staging(name):
        return Decision(Rejection.MIRROR_EXISTS)
    if source is None:
        parent = view.get(MIRRORS, ALL_BUCKETS)
        if parent is None or parent.is_paused or (name in parent.excluded and not command.adopts):
            return Decision(Rejection.NO_SUCH_MIRROR)
        source = parent.source
        if view.level() >= LEVEL_PROTECTION:
            access = parent.access or MirrorAccess.SOURCE
    if refusal := secret_refusal(view, source.secret):
        return Decision(refusal)
    if sum(1 for _ in view.scan_rows(MIRRORS.prefix, MIRRORS.prefix)) >= MIRRORS_MAX:
        return Decision(Rejection.MIRRORS_TOO_MANY)
    is_adopted = command.adopts and view.bucket(name) is not None
    mirror = MirrorRecord(
        bucket=name,
        mirror_id=position.number,
        source=source,
        created_ms=command.now_ms,
        is_from_all=command.source is None,
        adopted_snapshot=f"before-mirror-{position.number:x}" if is_adopted else "",
        access=access,
    )
    if name == ALL_BUCKETS:
        return Decision(Done(), [PutRow(MIRRORS, name, mirror)])
    writes = _take_bucket(view, mirror, position)
    return Decision(writes) if isinstance(writes, Rejection) else Decision(Done(), writes)


def _take_bucket(
    view: CatalogView, mirror: MirrorRecord, position: Position
) -> list[Write] | Rejection:
    """Return the writes of the mirror, and of its read-only bucket with a history window."""
    name = mirror.bucket
    number = mirror.mirror_id
    now_ms = mirror.created_ms
    bucket = BucketRecord(
        name=name, created_ms=now_ms, object_count=0, size_bytes=0, bucket_id=number
    )
    writes: list[Write] = []
    if kept := mirror.adopted_snapshot:
        snapshot = BucketSnapshot(
            bucket=name, name=kept, number=number, time_ms=now_ms, created_ms=now_ms
        )
        added = add_snapshot(view, existing_bucket(view, name), snapshot)
        if isinstance(added, Rejection):
            return added
        bucket, writes = added
    elif refusal := name_refusal(view, name, AccountId("")):
        return refusal
    history, begun = begin_history(bucket)
    default = Window(HISTORY_DEFAULT_S, opened=number, floor=number, since_ms=now_ms)
    history = history._replace(window=history.window or default)
    bucket = replace(bucket, history=history).with_mirroring(is_mirror=True)
    if mirror.access is MirrorAccess.SOURCE:
        bucket, mirror, set_aside = switch_access(view, bucket, mirror, position)
        writes += set_aside
    return [*writes, *begun, PutBucket(bucket), PutRow(MIRRORS, name, mirror)]


@rule_for(ChangeMirror)
def decide_change_mirror(view: CatalogView, command: ChangeMirror, position: Position) -> Decision:
    """Change a mirror's settings, and keep its base and its open round.

    Resuming the mirror, or giving it a new source, clears its finding.
    """
    mirror = view.get(MIRRORS, command.bucket)
    if mirror is None:
        return Decision(Rejection.NO_SUCH_MIRROR)
    if command.source is not None and (refusal := secret_refusal(view, command.source.secret)):
        return Decision(refusal)
    if command.source is not None or command.is_paused is False:
        mirror = mirror.without_finding()
    if mirror.is_paused and command.is_paused is False and view.level() >= LEVEL_TRUSTED_TIME:
        mirror = replace(mirror, resumed_revision=mirror.revision + 1)
    mirror = replace(
        mirror,
        source=command.source or mirror.source,
        is_paused=mirror.is_paused if command.is_paused is None else command.is_paused,
        revision=mirror.revision + 1,
    )
    writes: list[Write] = []
    if command.access not in (None, mirror.access):
        mirror = replace(mirror, access=command.access)
        if mirror.bucket != ALL_BUCKETS:
            bucket = existing_bucket(view, mirror.bucket)
            bucket, mirror, writes = switch_access(view, bucket, mirror, position)
            writes.append(PutBucket(bucket))
    return Decision(Done(), [*writes, PutRow(MIRRORS, mirror.bucket, mirror)])


@rule_for(EndMirror)
def decide_end_mirror(view: CatalogView, command: EndMirror, position: Position) -> Decision:
    """Discard a staged round, and leave the bucket at its base, with its history."""
    mirror = view.get(MIRRORS, command.bucket)
    if mirror is None:
        return Decision(Rejection.NO_SUCH_MIRROR)
    writes: list[Write] = [DeleteRow(MIRRORS, mirror.bucket), *discard_round(mirror)]
    if mirror.bucket == ALL_BUCKETS:
        return Decision(Done(), writes)
    if is_applying(view, mirror):
        return Decision(Rejection.BUCKET_SWITCHING)
    bucket = existing_bucket(view, mirror.bucket)
    bucket = bucket.with_mirroring(is_mirror=False)
    handover = command.handover
    if command.promotes:
        if mirror.base is None:
            return Decision(Rejection.MIRROR_INCOMPLETE)
        handover = handover or released_handover(bucket, mirror)
    if handover is None:
        writes.append(PutBucket(bucket))
    elif handover.basis != basis_of(bucket, mirror) or _has_slash_obstacle(view, bucket, handover):
        return Decision(Rejection.ROUND_OUTDATED)
    else:
        if command.promotes or mirror.has_source_policy or mirror.former_access:
            bucket = replace(bucket, access_epoch=position.number)
        writes += _hand_over(bucket, handover, position)
        if handover.pauses_lifecycle and view.get(LIFECYCLE_PAUSES, bucket.name) is None:
            pause = LifecyclePause(reason=PauseReason.MIRROR, since_ms=command.now_ms)
            writes.append(PutRow(LIFECYCLE_PAUSES, bucket.name, pause))
    writes += _inherit_denies(view, mirror, handover)
    if (parent := view.get(MIRRORS, ALL_BUCKETS)) is not None:
        excluded = tuple(sorted({*parent.excluded, mirror.bucket}))
        writes.append(PutRow(MIRRORS, ALL_BUCKETS, replace(parent, excluded=excluded)))
    writes.append(PutRow(LEFTOVERS, mirror.mirror_id, Leftover(mirror.mirror_id)))
    return Decision(Done(), writes)


def _inherit_denies(
    view: CatalogView, mirror: MirrorRecord, handover: Handover | None
) -> list[Write]:
    name = mirror.bucket
    if handover and handover.inherited_denies:
        return [PutRow(INHERITED_DENIES, name, InheritedDenies(handover.inherited_denies))]
    is_outdated = mirror.base is not None and view.get(INHERITED_DENIES, name) is not None
    return [DeleteRow(INHERITED_DENIES, name)] if is_outdated else []


def _has_slash_obstacle(view: CatalogView, bucket: BucketRecord, handover: Handover) -> bool:
    """Whether a key or a Deny with a leading slash has arrived since the handover was planned."""
    changes = dict(handover.settings)
    slash_setting, policy = (
        changes.get(setting, view.setting(bucket.bucket_id, setting))
        for setting in (BucketSetting.LEADING_SLASH, BucketSetting.POLICY)
    )
    if slash_setting is None:
        return False
    return copy_slash_obstacle(view, bucket, policy, view.level()) is not None


def _hand_over(bucket: BucketRecord, handover: Handover, position: Position) -> list[Write]:
    changes = dict(handover.settings)
    if changes.get(BucketSetting.OBJECT_LOCK) is None:  # Object lock is never removed.
        changes.pop(BucketSetting.OBJECT_LOCK, None)
    bucket, writes = with_settings(bucket, changes, position) if changes else (bucket, [])
    versioning = Versioning.ENABLED if has_lock(bucket) else handover.versioning
    if versioning is not Versioning.NEVER:
        bucket = replace(bucket, versioning=versioning)
    if handover.quota not in (None, Quota()):
        bucket = replace(bucket, quota=handover.quota)
    return [*writes, PutBucket(bucket)]
