"""Stores the settings of a ``SettingsPlan`` in the cluster."""

from sos.base.errors import SosError
from sos.catalog.schema.buckets.bucket_aspects import SETTINGS
from sos.catalog.schema.model import BucketSetting
from sos.s3.access.buckets.bucket_settings import block_of
from sos.s3.protection.carrying import without_allows
from sos.service.ingest.messages import Outcome, Setting
from sos.tools.movers.importer.configuration.settings_plan import RESTRICTS_ACLS, SettingsPlan
from sos.tools.movers.importer.report import BucketReport
from sos.tools.transfer.ingest_client import IngestClient
from sos.tools.transfer.protection_writer import ProtectionWriter
from sos.tools.transfer.settings_order import SettingsOrder


async def store_settings(
    ingest: IngestClient,
    bucket: str,
    plan: SettingsPlan,
    order: SettingsOrder,
    report: BucketReport,
) -> bool:
    """Store the settings that precede the objects. Return whether new ACLs may be public.

    Raises: SosError if a setting stays more open than the source's.
    """
    writer = ProtectionWriter(ingest, plan.original, bucket)
    block = plan.planned(BucketSetting.PUBLIC_ACCESS_BLOCK)
    if block and block == plan.original.documents.get(BucketSetting.PUBLIC_ACCESS_BLOCK):
        writer.block = block_of(block)

    async def put(setting: BucketSetting, document: bytes | None) -> Outcome:
        if document is None:
            return await ingest.delete_setting(bucket, setting)
        new = Setting(setting=setting, document=document, is_stored=True)
        is_plain_addition = setting not in plan.stored
        return await writer.put(new, replaces=not is_plain_addition)

    writes = [(name, plan.writes[name]) for name in order.before_objects() if name in plan.writes]
    adds_acls = plan.adds_acls
    for setting, document in (*_withdrawals(plan), *writes):
        if setting is BucketSetting.ACL and plan.adds_acls and not adds_acls:
            document = None  # A setting that restricts the ACL was refused.
        outcome = await put(setting, document)
        if outcome.is_ok:
            continue
        if plan.corrects(setting):
            raise SosError(f"cannot replace its {SETTINGS[setting].title}: {outcome.reason}")
        report.refused_setting(SETTINGS[setting], outcome.reason)
        adds_acls &= setting not in RESTRICTS_ACLS
    return adds_acls


def _withdrawals(plan: SettingsPlan) -> list[tuple[BucketSetting, bytes | None]]:
    """Return the writes that remove the outgoing grants, before a restriction is relaxed."""
    writes: list[tuple[BucketSetting, bytes | None]] = []
    if BucketSetting.ACL in plan.writes and BucketSetting.ACL in plan.stored:
        writes.append((BucketSetting.ACL, None))
    policy = plan.stored.get(BucketSetting.POLICY)
    if policy and plan.writes.keys() >= {BucketSetting.POLICY, BucketSetting.PUBLIC_ACCESS_BLOCK}:
        writes.append((BucketSetting.POLICY, without_allows(policy)))
    return writes
