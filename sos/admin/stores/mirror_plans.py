"""What the rows of the mirror routes say about protection."""

from collections.abc import Iterator
from copy import replace

from sos.admin.operations.mirrors import MirrorRow, Preview
from sos.base.errors import Conflict
from sos.base.names.kms_key import KmsKey
from sos.catalog.rules.mirror.settings import names_identities
from sos.catalog.schema.commands import PutBucketSetting
from sos.catalog.schema.mirroring.mirrors import Handover, MirrorRecord, SourceState
from sos.catalog.schema.model import BucketSetting
from sos.catalog.schema.security.signers import operator_id
from sos.catalog.schema.tables import MASTER_KEYS
from sos.catalog.store.reading.views import View
from sos.mirror import protection
from sos.mirror.overlap import with_overlap
from sos.mirror.present_rights import Fetched, age_difference
from sos.s3.protection.comparison import missing_statements
from sos.s3.protection.merging import with_denies
from sos.s3.protection.mirrors import MirrorProtection, keeps_own_grants
from sos.shared.differences import in_bucket
from sos.shared.mirrors import ALL_BUCKETS


def plan_for(
    view: View,
    mirror: MirrorRecord,
    asked: Preview,
    fetched: Fetched | None,
    now_ms: int,
    *,
    kms_key: KmsKey,
) -> tuple[MirrorRow, Handover | None]:
    """Return the fields for the mirror's row, and the handover that they describe.

    ``fetched`` is None if the source was not asked for its present rights.
    """
    if mirror.bucket == ALL_BUCKETS:
        return {"protection_differences": [], "changes": []}, None
    present = with_overlap(view, mirror, fetched) if isinstance(fetched, SourceState) else None
    if asked.command == "remove":
        plan = protection.plan_removal(view, mirror)
    else:
        plan = protection.plan_promotion(
            view, mirror, allows_namesakes=asked.allow_namesakes, present=present, kms_key=kms_key
        )
    found = protection.adoption_differences(view, mirror) if asked.command == "add" else []
    planned = plan.differences
    if asked.command in ("add", "verify"):
        current = protection.current_differences(view, mirror, present)
        found += [protection.as_current(difference, mirror) for difference in current]
        # A difference that exists now and outlasts a promotion is reported once.
        planned = [difference for difference in planned if difference not in current]
    if (
        mirror.states
        and not isinstance(fetched, SourceState)
        and (age := age_difference(mirror, fetched, now_ms))
    ):
        found += in_bucket(mirror.bucket, [age])
    differences = [difference.as_json() for difference in found + planned]
    handover = replace(
        plan.handover, inherited_denies=protection.inherited_denies(view, mirror, plan)
    )
    report: MirrorRow = {"protection_differences": differences, "changes": plan.changes}
    if present:
        report["rights_age_s"] = 0
    return report, handover


def merge_former_denies(view: View, mirror: MirrorRecord) -> PutBucketSetting | None:
    """Return the command that adds the set-aside Denies to a newer policy. Raises: Conflict."""
    name = mirror.bucket
    setting = BucketSetting.POLICY
    if not mirror.former_access or (bucket := view.bucket(name)) is None:
        return None
    sides = MirrorProtection(view, bucket, mirror)
    merged = with_denies(sides.own, sides.former)
    if setting not in sides.own.documents or merged == sides.own:
        return None
    if missing_statements(sides.own, sides.completed(merged)):
        raise Conflict(
            f"the policy of {name} cannot take the Denies that were set aside: "
            "delete it with DeleteBucketPolicy first, and the former policy returns"
        )
    return PutBucketSetting(
        access_key=operator_id(bucket.owner),
        bucket=name,
        setting=setting,
        document=merged.documents[setting],
        access_epoch=bucket.access_epoch,
    )


def promotion_warnings(view: View, mirror: MirrorRecord) -> Iterator[str]:
    """Yield the warnings that need no plan, which is too costly for a polled row."""
    name = mirror.bucket
    policy = mirror.settings.get(BucketSetting.POLICY)
    if mirror.base is None or (bucket := view.bucket(name)) is None:
        return
    if keeps_own_grants(bucket, mirror):
        yield f"{name} keeps its own policy, ACL and public access block, which were set here"
    elif policy and names_identities(policy):
        yield (
            f"the policy of {name} names users or roles: a Deny applies by name, "
            "but an Allow only in a cluster where it was written or confirmed"
        )
    elif view.setting(bucket.bucket_id, BucketSetting.POLICY) not in (None, policy):
        yield f"{name} loses its own policy's Allows, and gets the access settings of the source"
    if BucketSetting.ENCRYPTION in mirror.settings and view.get(MASTER_KEYS, None) is None:
        yield f"{name} encrypts by default, so writes fail until this cluster has a master key"
