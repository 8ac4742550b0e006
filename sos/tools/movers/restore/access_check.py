"""Finds out, before a bucket restore writes, whether its result would open any access."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import replace
from http import HTTPStatus

from sos.base.errors import StartRefused
from sos.base.reporting.log_text import printable
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketSetting, ObjectRecord
from sos.s3.access.acl import grants_of
from sos.s3.protection.limiting import more_open_settings
from sos.service.ingest.messages import ListedVersion, encode
from sos.service.ingest.restore_plan import RestorePlan
from sos.shared.canned_acls import OWNER_ONLY_ACLS
from sos.tools.movers.restore.listing import ListingCursor
from sos.tools.transfer.bulk_client import BulkClient, BulkRefused
from sos.tools.transfer.ingest_client import IngestClient

# Yields each key that is restored, with its current version and all its versions.
Selection = Callable[[], Iterator[tuple[str, ObjectRecord, Iterator[ObjectRecord]]]]


def grants_more(acl: str, limit: str) -> bool:
    """Whether ``acl`` gives another account something that the ACL ``limit`` does not."""
    return acl not in OWNER_ONLY_ACLS and not set(grants_of(acl)) <= set(grants_of(limit))


def refuse_other_origins(existing: BucketProtection, original: BucketProtection) -> None:
    """Raise StartRefused if the CORS rules of ``existing`` allow more than the original's."""
    if BucketSetting.CORS in more_open_settings(existing, original):
        raise StartRefused(
            f"the CORS rules of {existing.bucket} allow web pages what {original.bucket} refuses "
            "them, so nothing was restored. Narrow those rules, choose another --into, or accept "
            "this with --allow-denied-readers"
        )


class AccessCheck:
    """Compares the selected versions of the backup's ``bucket`` with the cluster."""

    def __init__(self, bulk: BulkClient, bucket: str, prefix: str, selection: Selection) -> None:
        self._bulk = bulk
        self._bucket = bucket
        self._prefix = prefix
        self._selection = selection

    async def refuse_denied_readers(self, plan: RestorePlan) -> None:
        """Raise StartRefused if the result would have a reader whom the original refuses."""
        cause = ""
        readers = await self._denied_readers(plan)
        if not readers and plan.has_original and not plan.has_older_tags:
            # Comparing all tags takes long, so first ask whether they decide anyone's access.
            readers = await self._denied_readers(replace(plan, has_older_tags=True))
            cause = ", because tags have changed since the backup"
            if readers and not await self._has_changed_tags():
                return
        if readers:
            if plan.lacks_owner:
                cause = ", because its account is not in this cluster (see --allow-namesakes)"
            raise StartRefused(
                f"{printable(', '.join(readers))} could read in {plan.into} what {self._bucket} "
                f"refuses them{cause}, so nothing was restored. Deny them {plan.into} too, choose "
                "another --into, or accept this with --allow-denied-readers"
            )

    async def withdrawn_acls(self) -> AsyncIterator[tuple[str, ObjectRecord, bool]]:
        """Yield each version that grants more than the original's, and whether it is current."""
        versions = self._still_in_original(lambda record: record.acl not in OWNER_ONLY_ACLS)
        async for record, is_current, present in versions:
            if grants_more(record.acl, present.acl):
                yield present.key, record, is_current

    async def _has_changed_tags(self) -> bool:
        async for record, _, present in self._still_in_original(lambda _: True):
            if present.tags != record.tags and present.etag == record.etag:
                return True
        return False

    async def _still_in_original(
        self, is_wanted: Callable[[ObjectRecord], bool]
    ) -> AsyncIterator[tuple[ObjectRecord, bool, ListedVersion]]:
        cursor = ListingCursor(IngestClient(self._bulk), self._bucket, self._prefix)
        for key, current, records in self._selection():
            if wanted := {record.version: record for record in records if is_wanted(record)}:
                async for present in cursor.versions_of(key):
                    if present.version in wanted and not present.is_marker:
                        yield wanted[present.version], present.version == current.version, present

    async def _denied_readers(self, plan: RestorePlan) -> list[str]:
        try:
            return await self._bulk.request("restore.denied_readers", [encode(plan)])
        except BulkRefused as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
            raise StartRefused(
                f"the node at {self._bulk.address} cannot check who could read {plan.into}: give "
                "an upgraded node to --admin, or restore unchecked with --allow-denied-readers"
            ) from error
