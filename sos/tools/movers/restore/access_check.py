"""Finds out, before a bucket restore writes, whether its result would open any access."""

from collections.abc import AsyncIterator, Callable, Iterator
from copy import replace
from http import HTTPStatus
from typing import NamedTuple

from sos.base.errors import StartRefused
from sos.base.reporting.log_text import printable
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketSetting, LockMode, ObjectLock, ObjectRecord
from sos.s3.access.buckets.acl import grants_of
from sos.s3.protection.limiting import more_open_settings
from sos.service.ingest.messages import ListedVersion, encode
from sos.service.ingest.restore_plan import RestorePlan
from sos.shared.canned_acls import OWNER_ONLY_ACLS
from sos.tools.movers.restore.listing import ListingCursor
from sos.tools.transfer.bulk_client import BulkClient, BulkRefused
from sos.tools.transfer.ingest_client import IngestClient

# Yields each key that is restored, with its current version and all its versions.
Selection = Callable[[], Iterator[tuple[str, ObjectRecord, Iterator[ObjectRecord]]]]


class Pair(NamedTuple):
    """A version of the backup, and what the same requests get from the original now."""

    key: str
    record: ObjectRecord
    is_current: bool
    # The version with the same id, and for a current version also the key's current object.
    counterparts: tuple[ListedVersion | None, ...]


def grants_more(acl: str, limit: str) -> bool:
    """Whether ``acl`` gives another account something that the ACL ``limit`` does not."""
    return acl not in OWNER_ONLY_ACLS and not set(grants_of(acl)) <= set(grants_of(limit))


def strengthened(lock: ObjectLock | None, other: ObjectLock | None) -> ObjectLock | None:
    """Return a lock that is as strong as both, or None if ``lock`` already is."""
    if other is None:
        return None
    lock = lock or ObjectLock()
    both = lock._replace(legal_hold=other.legal_hold or lock.legal_hold)
    if other.mode is not None and other.until_ms >= lock.until_ms:
        mode = LockMode.COMPLIANCE if lock.mode is LockMode.COMPLIANCE else other.mode
        both = both._replace(mode=mode, until_ms=other.until_ms)
    return None if both == lock else both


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
            advice = f"Change their rights in {plan.into}, choose another --into"
            if plan.lacks_owner:
                cause = ", because the root account would own it"
                advice = "Create the bucket's account and give --allow-namesakes"
            raise StartRefused(
                f"{printable(', '.join(readers))} could read in {plan.into} what {self._bucket} "
                f"refuses them{cause}, so nothing was restored. {advice}, "
                "or accept this with --allow-denied-readers"
            )

    async def withdrawn_acls(self) -> AsyncIterator[Pair]:
        """Yield the versions that grant more than the original. A missing one grants nothing."""
        async for pair in self._pairs(lambda record: record.acl not in OWNER_ONLY_ACLS):
            limits = [present.acl if present else "" for present in pair.counterparts]
            if any(grants_more(pair.record.acl, limit) for limit in limits):
                yield pair

    async def later_locks(self) -> AsyncIterator[tuple[Pair, ObjectLock]]:
        """Yield the versions that the original locks more strongly, with the combined lock."""
        async for pair in self._pairs(lambda record: not record.is_marker):
            same = pair.counterparts[0]
            is_same = same is not None and same.modified_ms == pair.record.modified_ms
            if same and is_same and (lock := strengthened(pair.record.lock, same.lock)):
                yield pair, lock

    async def _has_changed_tags(self) -> bool:
        async for pair in self._pairs(lambda record: not record.is_marker):
            if any(present and present.tags != pair.record.tags for present in pair.counterparts):
                return True
        return False

    async def _pairs(self, is_wanted: Callable[[ObjectRecord], bool]) -> AsyncIterator[Pair]:
        cursor = ListingCursor(IngestClient(self._bulk), self._bucket, self._prefix)
        for key, current, records in self._selection():
            if not (wanted := list(filter(is_wanted, records))):
                continue
            listed = [version async for version in cursor.versions_of(key)]
            objects = {version.version: version for version in listed if not version.is_marker}
            newest = objects.get(listed[0].version) if listed else None
            for record in wanted:
                is_current = record.version == current.version
                same = objects.get(record.version)
                yield Pair(key, record, is_current, (same, newest) if is_current else (same,))

    async def _denied_readers(self, plan: RestorePlan) -> list[str]:
        try:
            return await self._bulk.request("restore.denied_readers", [encode(plan)])
        except BulkRefused as error:
            if error.status != HTTPStatus.NOT_FOUND:  # Release 0.9.0 lacks the route.
                raise
            raise StartRefused(
                f"the node at {self._bulk.address} cannot check who could read {plan.into}: give "
                "an upgraded node to --admin, or restore unchecked with --allow-denied-readers"
            ) from error
