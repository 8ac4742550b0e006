"""Builds the notices about the Denies that a deleted or recreated user or role leaves behind."""

import asyncio
from collections.abc import Iterator, Sequence
from typing import Final

from sos.catalog.schema.model import BucketRecord, BucketSetting
from sos.catalog.schema.security.identities import IdentityKind, IdentityRecord
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.reading.views import View
from sos.iam.directory import RecordChange
from sos.s3.protection.lapsed_denies import lapsed_denies

_BUCKETS_PER_PAUSE: Final = 100
_NOTICES_MAX: Final = 10
_HIDDEN: Final = (
    "the policy of a certain bucket has a Deny for this name that matches nobody: "
    "`sos doctor` with the root key names the bucket"
)


async def deny_notices(
    store: CatalogStore, changes: Sequence[RecordChange], *, hides_buckets: bool
) -> list[str]:
    """Examine every bucket's policy. This pauses often, because Raft shares the event loop."""
    records = list(_with_changed_name(changes))
    unique_ids = {record.unique_id for record in records}
    found: list[str] = []
    after = ""
    while records and len(found) <= _NOTICES_MAX:
        with store.view() as view:
            page = view.buckets(after=after, limit=_BUCKETS_PER_PAUSE)
            for bucket in page:
                after = bucket.name
                if _may_name(view, bucket, records):
                    found += (
                        f"the policy of the bucket {bucket.name} {deny.what}; {deny.do}"
                        for deny in lapsed_denies(view, bucket)
                        if deny.unique_ids & unique_ids
                    )
                    break  # Parsing can take milliseconds.
        if not page:
            break
        await asyncio.sleep(0)
    if found and hides_buckets:
        return [_HIDDEN]
    if found[_NOTICES_MAX:]:
        found[_NOTICES_MAX:] = ["more Denies match nobody: see `sos doctor`"]
    return found


def _with_changed_name(changes: Sequence[RecordChange]) -> Iterator[IdentityRecord]:
    """Yield the users and roles that were created, deleted or renamed."""
    for change in changes:
        records = [record for record in change if isinstance(record, IdentityRecord)]
        is_edit = len(records) == 2 and records[0].name == records[1].name
        if records and not is_edit and records[-1].kind is not IdentityKind.GROUP:
            yield records[-1]


def _may_name(view: View, bucket: BucketRecord, records: Sequence[IdentityRecord]) -> bool:
    text = (view.setting(bucket.bucket_id, BucketSetting.POLICY) or b"").decode().lower()
    words = (word for record in records for word in (record.unique_id, f"/{record.name}"))
    # An escape can spell a name.
    return "\\" in text or any(word.lower() in text for word in words)
