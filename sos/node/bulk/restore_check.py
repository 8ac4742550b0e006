"""The bulk route that tells a bucket restore who could read its result but not its source."""

from copy import replace
from functools import partial

from sos.admin.bulk.server import BulkCall
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import AccountId, BucketSetting
from sos.catalog.store.reading.views import View
from sos.s3.access.buckets.rules_cache import read_rules, rules_in
from sos.s3.access.permissions import BucketRules
from sos.s3.access.policy.binding import find_account
from sos.s3.access.principals.principal import principal_of
from sos.s3.protection.carrying import carry
from sos.s3.protection.denied_readers import PlannedCopy, find_denied_readers
from sos.service.catalog_access.session import SessionFactory
from sos.service.ingest.messages import decode
from sos.service.ingest.restore_plan import RestorePlan


async def name_denied_readers(sessions: SessionFactory, call: BulkCall) -> None:
    """Answer a ``RestorePlan`` with the labels of the first such readers."""
    (data,) = call.arguments
    session = sessions.internal()
    copy = await session.read(partial(_planned_copy, decode(RestorePlan, data)))
    await call.send_message([*await find_denied_readers(session, copy)])


def _planned_copy(plan: RestorePlan, view: View) -> PlannedCopy:
    backup = BucketProtection.unpack(plan.protection)
    owner = find_account(view, plan.owner) or AccountId("")

    def rules_of(bucket: str, is_stored: bool) -> BucketRules:
        """Return the rules of the stored bucket, or else those that the backup would give it."""
        if is_stored and (stored := view.bucket(bucket)):
            return read_rules(view, stored)
        carried = carry(
            view, backup, bucket=bucket, owner=owner, allows_namesakes=plan.allows_namesakes
        )
        setting = carried.documents.get
        return replace(
            rules_in(setting, bucket, setting(BucketSetting.POLICY)),
            owner=owner,
            owner_number=principal_of(owner, view.formation().owner_id).number,
            drops_leading_slash=setting(BucketSetting.LEADING_SLASH) is not None,
        )

    source = rules_of(backup.bucket, plan.has_original)
    if plan.lacks_owner:
        source = replace(source, owner=AccountId(backup.owner_id))
    return PlannedCopy(
        source=source,
        copy=rules_of(plan.into, plan.keeps_settings),
        prefix=plan.prefix,
        is_of_snapshot=plan.is_of_snapshot,
        has_older_tags=plan.has_older_tags,
        former_denies=dict(plan.former_denies),
    )
