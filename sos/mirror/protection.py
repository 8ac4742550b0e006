"""Reports how a mirror's protection differs from its source's, and plans the end of a mirror."""

import json
from collections.abc import Iterator
from copy import replace
from typing import Final

from msgspec import Struct

from sos.base.names.kms_key import KmsKey
from sos.catalog.rules.buckets.leading_slash import copy_slash_obstacle, identities_deny_slash
from sos.catalog.rules.mirror.settings import basis_of
from sos.catalog.rules.security.aws_mode import kms_key_in
from sos.catalog.schema.buckets.bucket_aspects import ACCESS_SETTINGS, MIRRORED_SETTINGS, SETTINGS
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.mirroring.mirrors import Handover, MirrorAccess, MirrorRecord, SourceState
from sos.catalog.schema.model import BucketSetting
from sos.catalog.schema.tables import MASTER_KEYS
from sos.catalog.store.reading.row_reader import RowReader
from sos.mirror.kms import key_name_differences
from sos.mirror.rights import rights_differences
from sos.s3.access.buckets.public_read import public_access
from sos.s3.access.policy.parser import parse_bucket_policy
from sos.s3.access.reports.exposure import exposure_of_settings
from sos.s3.protection.comparison import compare, missing_statements
from sos.s3.protection.kms import (
    KMS_READERS_REFUSED,
    KMS_READERS_WITHHELD,
    may_have_kms_objects,
    refuses_kms_readers,
    without_kms_readers,
)
from sos.s3.protection.merging import with_denies
from sos.s3.protection.mirror_source import USERS_MAX, may_have_object_acls, users_of
from sos.s3.protection.mirrors import (
    MirrorProtection,
    access_differences,
    description_of,
    protection_of,
    source_drops_leading_slash,
)
from sos.s3.protection.shared_denies import shared_denies
from sos.s3.protection.withdrawn_grants import without_withdrawn_grants
from sos.shared.differences import (
    AspectDifference,
    Consequence,
    ProtectionDifference,
    in_bucket,
)

_NO_SETTINGS: Final = ("policy", Consequence.OTHER, "The source has not sent its settings yet.")
_OMITTED: Final = (
    ("versions", Consequence.MORE_DELETABLE, "Older versions and delete markers are not mirrored."),
    ("uploads", Consequence.OTHER, "The source's unfinished uploads are not mirrored."),
    ("object_acls", Consequence.STRICTER, "The ACLs and owners of objects are not mirrored."),
)
NEVER_MIRRORED: Final = tuple(aspect for aspect, _, _ in _OMITTED)


class Plan(Struct, frozen=True):
    """The result of promoting or removing a mirror, computed without changing anything."""

    protection: BucketProtection  # The bucket's future protection, in this cluster's ids.
    differences: list[ProtectionDifference]  # How that differs from the source's.
    changes: list[str]  # How that differs from what the bucket stores now.
    handover: Handover


def current_differences(
    view: RowReader, mirror: MirrorRecord, present: SourceState | None = None
) -> list[ProtectionDifference]:
    """Return where the mirror's access settings are more open than those of its source."""
    if not mirror.states or view.bucket(mirror.bucket) is None:
        return []
    sides = _sides(view, mirror)
    current = sides.completed(sides.current())
    source = protection_of(present or mirror.states[-1], mirror.bucket)
    return access_differences(source, current, Consequence.MORE_OPEN)


def as_current(difference: ProtectionDifference, mirror: MirrorRecord) -> ProtectionDifference:
    """Word one of the ``current_differences``, so that it is not taken for a planned one."""
    message = f"The mirror is more open now. {difference.message}"
    if mirror.access is not MirrorAccess.SOURCE:
        message += f" Or follow the source: sos mirror set {mirror.bucket} --access source"
    return replace(difference, message=message)


def adoption_differences(view: RowReader, mirror: MirrorRecord) -> list[ProtectionDifference]:
    """Return a difference for each access setting that an adoption has set aside."""
    sides = _sides(view, mirror)
    message = (
        "The adopted bucket's own setting is set aside, and grants nothing. To put it back: "
        f"sos mirror set {mirror.bucket} --access own"
    )
    adopted = sides.completed(with_denies(sides.own, sides.former))
    lost = access_differences(sides.former, adopted, Consequence.STRICTER)
    return [*dict.fromkeys(replace(difference, message=message) for difference in lost)]


def plan_promotion(
    view: RowReader,
    mirror: MirrorRecord,
    *,
    allows_namesakes: bool = False,
    present: SourceState | None = None,
    kms_key: KmsKey | None = None,
) -> Plan:
    """Plan the promotion of a mirror.

    With ``kms_key``, the plan also compares the name of this cluster's key with the source's, and
    keeps ``aws:kms`` objects from anonymous clients as the source does.

    The bucket gets the settings that the mirror has stored, except for public grants that
    ``present``, a newly fetched state of the source, has withdrawn. The plan compares the result
    with ``present``, or else with the newest stored state.
    """
    sides = _sides(view, mirror)
    if not sides.sources:
        return _plan(sides, sides.own)
    promoted = sides.promoted(allows_namesakes=allows_namesakes)
    steps: list[str] = []
    if present:
        source = protection_of(present, mirror.bucket)
        promoted, steps = without_withdrawn_grants(promoted, source=source, own=sides.lasting)
    of_kms: list[AspectDifference] = []
    if kms_key:
        kms_key = kms_key_in(view, kms_key)
        closed = without_kms_readers(promoted, kms_key)
        is_refused = promoted.is_minio_mode and refuses_kms_readers(promoted, kms_key)
        if (is_refused or closed != promoted) and may_have_kms_objects(view, sides.bucket):
            promoted = closed
            of_kms = [KMS_READERS_REFUSED if is_refused else KMS_READERS_WITHHELD]
    plan = _plan(sides, promoted, present, kms_key)
    differences = plan.differences + in_bucket(mirror.bucket, of_kms)
    return replace(plan, changes=plan.changes + steps, differences=differences)


def plan_removal(view: RowReader, mirror: MirrorRecord) -> Plan:
    """Plan the removal of a mirror, which keeps the bucket without promoting it."""
    sides = _sides(view, mirror)
    plan = _plan(sides, sides.removed())
    # Without a base, the bucket has none of the source's objects, so no difference matters.
    return plan if mirror.base else replace(plan, differences=[])


def inherited_denies(view: RowReader, mirror: MirrorRecord, plan: Plan) -> tuple[bytes, ...]:
    """Return the digests of the source's Denies that the bucket keeps after ``plan``.

    If the old source later mirrors this bucket, it recognizes its own Denies by these digests.
    """
    shared = (shared_denies(source, plan.protection) for source in _sides(view, mirror).sources)
    return tuple(sorted(set[bytes]().union(*shared)))


def _sides(view: RowReader, mirror: MirrorRecord) -> MirrorProtection:
    bucket = view.bucket(mirror.bucket)
    assert bucket is not None, "a bucket of a mirror was deleted"
    return MirrorProtection(view, bucket, mirror)


def _plan(
    sides: MirrorProtection,
    result: BucketProtection,
    present: SourceState | None = None,
    kms_key: KmsKey | None = None,
) -> Plan:
    wanted = result.documents
    policy = wanted.get(BucketSetting.POLICY)
    drops_slash = BucketSetting.LEADING_SLASH in wanted
    if drops_slash and copy_slash_obstacle(sides.rows, sides.bucket, policy, sides.rows.level()):
        result = result.with_documents({**wanted, BucketSetting.LEADING_SLASH: None})
    own = sides.own
    before = sides.own.documents
    after = result.documents
    changed = [
        setting for setting in MIRRORED_SETTINGS if before.get(setting) != after.get(setting)
    ]
    handover = Handover(
        basis=basis_of(sides.bucket, sides.mirror),
        settings=tuple((setting, after.get(setting)) for setting in changed),
        versioning=result.versioning,
        quota=None if result.quota == own.quota else result.quota,
        pauses_lifecycle=result.is_lifecycle_paused and not own.is_lifecycle_paused,
    )
    result = sides.completed(result)
    if sides.sources:
        state = present or sides.mirror.states[-1]
        notes = [*_bucket_notes(sides, result), *_source_notes(sides, result, state)]
        source = protection_of(state, own.bucket)
        if kms_key is not None:
            notes += key_name_differences(sides, result, source, kms_key)
        differences = compare(source, result, is_mirror=True)
        differences += in_bucket(own.bucket, notes)
    else:
        differences = in_bucket(own.bucket, [_NO_SETTINGS])
    changes = [*_changes(own, handover), *_ended_denies(sides, result)]
    if ACCESS_SETTINGS.intersection(changed):
        changes += _public_changes(own, result)
    return Plan(result, differences, changes, handover)


def _changes(own: BucketProtection, handover: Handover) -> Iterator[str]:
    for setting, document in handover.settings:
        # A setting without a document has its default, and an empty document turns the default off.
        aspect = SETTINGS[setting]
        verb = "replace" if own.documents.get(setting, aspect.default) else "add"
        remaining = aspect.default if document is None else document
        yield f"{verb if remaining else 'remove'} the {aspect.title}"
    if handover.versioning is not own.versioning:
        yield f"set versioning to {handover.versioning.name.lower()}"
    if handover.quota is not None:
        yield "take the source's quota"
    if handover.pauses_lifecycle:
        yield f"pause the lifecycle rules until `sos lifecycle resume {own.bucket}`"


def _ended_denies(sides: MirrorProtection, result: BucketProtection) -> Iterator[str]:
    """Describe each shared Deny that the bucket drops because the source no longer has it."""
    for before, after in ((sides.own, sides.lasting), (sides.set_aside, sides.former)):
        if before is not after and (ended := missing_statements(before, after)):
            for statement in missing_statements(before, result):
                if statement in ended:
                    text = json.dumps(statement)
                    yield f"drop a Deny that the source has since edited or deleted: {text}"


def _public_changes(own: BucketProtection, result: BucketProtection) -> Iterator[str]:
    """Describe what the public can do in the bucket afterwards."""
    before, after = (
        public_access(protection.documents.get, own.bucket) for protection in (own, result)
    )
    was, becomes = map(exposure_of_settings, (own, result))
    if before.grants or after.grants or {was.kind, becomes.kind} != {"private"}:
        verb = "keep" if (before, was) == (after, becomes) else "make"
        yield f"{verb} the bucket {becomes.text}"
    # Quote the statements, because the source may no longer exist.
    for statement in after.other_statements:
        if statement not in before.other_statements:
            yield f"apply the public statement {json.dumps(statement)}"


def _bucket_notes(sides: MirrorProtection, result: BucketProtection) -> Iterator[AspectDifference]:
    """Yield the effects on this cluster's bucket that a comparison of settings does not show."""
    documents = result.documents
    lost = missing_statements(sides.lasting, result) + missing_statements(sides.former, result)
    for statement in lost:
        effect = Consequence.STRICTER if statement["Effect"] == "Allow" else Consequence.MORE_OPEN
        yield (
            "policy",
            effect,
            f"The bucket loses its own policy's statement {json.dumps(statement)}",
        )
    if source_drops_leading_slash(sides.mirror) and BucketSetting.LEADING_SLASH not in documents:
        yield from _lifted_slash_denies(sides, result)
    if BucketSetting.ENCRYPTION in documents and sides.rows.get(MASTER_KEYS, None) is None:
        text = "The bucket encrypts by default, so writes fail until this cluster has a master key."
        yield "encryption", Consequence.STRICTER, text
    if BucketSetting.OBJECT_LOCK in sides.sources[-1].documents.keys() - documents.keys():
        text = "Retention and legal holds are hidden and not enforced until object lock is enabled."
        yield "object_locks", Consequence.MORE_DELETABLE, text
    if sides.mirror.adopted_snapshot and may_have_object_acls(sides.rows, sides.bucket, result):
        text = "Objects from before the adoption keep any ACLs that they had in this cluster."
        yield "object_acls", Consequence.MORE_OPEN, text


def _lifted_slash_denies(
    sides: MirrorProtection, result: BucketProtection
) -> Iterator[AspectDifference]:
    """Warn about Denies on keys with a leading slash, if the bucket will keep such slashes.

    While the bucket mirrors a source that drops the slash, a Deny on "/key" also covers "key". That
    ends with the mirror.
    """
    bucket = sides.bucket
    policy = result.documents.get(BucketSetting.POLICY)
    places = []
    if policy and parse_bucket_policy(policy, bucket.name).has_slash_denies:
        places.append("the bucket's policy")
    if identities_deny_slash(sides.rows, bucket.name, bucket.owner):
        places.append("the policy of an identity")
    for place in places:
        text = (
            f"A Deny in {place} names keys with a leading slash. The bucket will keep such "
            "slashes, so the Deny stops covering the keys without one. Remove its slash."
        )
        yield "leading_slash", Consequence.MORE_OPEN, text


def _source_notes(
    sides: MirrorProtection, result: BucketProtection, state: SourceState
) -> Iterator[AspectDifference]:
    """Yield the differences besides the settings, and a note on what the source omitted."""
    description = description_of(state)
    if description is None:
        unknown = {"quota": "whether it has a quota", "identities": "who may use the bucket"}
        if BucketSetting.ENCRYPTION not in result.documents:
            unknown["encryption"] = "whether its cluster encrypts by default"
        if BucketSetting.LIFECYCLE in result.documents:
            unknown["lifecycle_pause"] = "whether its lifecycle rules are paused, so they are here"
        for aspect, fact in unknown.items():
            yield aspect, Consequence.OTHER, f"Under release 0.6.0, the source did not say {fact}."
        return
    yield from (note for note in _OMITTED if note[0] in description.omitted)
    in_effect = sides.completed(sides.own).documents  # With this cluster's default encryption.
    if description.has_clear_objects and BucketSetting.ENCRYPTION in in_effect:
        text = "The source has unencrypted objects, which the default here encrypts as they arrive."
        yield "object_encryption", Consequence.STRICTER, text
    if description.users is None:
        text = "The source did not say who uses the bucket, as the mirror's key may not know that."
        yield "identities", Consequence.OTHER, f"{text} Keys that it has revoked may work here."
        return
    yield from rights_differences(sides, result, state)
    if description.users:
        present = set(users_of(sides.rows, sides.bucket, result))
        if lacking := ", ".join(user for user in description.users if user not in present):
            text = f"These use the source, but are missing here or have no access: {lacking}."
            yield "identities", Consequence.STRICTER, text
        if len(description.users) >= USERS_MAX:
            text = f"Only {USERS_MAX:,} users and keys are compared."
            yield "identities", Consequence.OTHER, text
