"""Gives the versions of an earlier restore the protection that they have in this backup."""

from collections.abc import Callable

from sos.catalog.schema.model import ObjectRecord
from sos.service.ingest.messages import CHANGES_MAX, ImportedVersion, ListedVersion, Revision
from sos.tools.movers.restore.access_check import grants_more, strengthened
from sos.tools.transfer.ingest_client import IngestClient


class Refresh:
    """Adds locks, replaces tags and withdraws ACLs. No lock is ever weakened.

    Tags that a client has changed stay. ``on_failure`` gets a key, its version and the reason.
    """

    def __init__(
        self,
        ingest: IngestClient,
        bucket: str,
        on_failure: Callable[[str, ObjectRecord, str], None],
    ) -> None:
        self._ingest = ingest
        self._bucket = bucket
        self._on_failure = on_failure
        self._pending: list[tuple[Revision, ObjectRecord]] = []

    async def add(self, copy: ListedVersion, record: ObjectRecord) -> None:
        """``record`` has the lock and the ACL that a new copy would get."""
        assert copy.origin is not None
        if grants_more(copy.acl, record.acl):
            outcome = await self._ingest.put_acl(self._bucket, copy, "")
            if not outcome.is_ok:
                self._on_failure(copy.key, record, f"it keeps a wider ACL: {outcome.reason}")
        tags = None if copy.has_client_tags or copy.tags == record.tags else record.tags
        lock = strengthened(copy.lock, record.lock)
        if tags is not None or lock is not None:
            target = ImportedVersion(key=copy.key, version=copy.version, origin=copy.origin)
            self._pending.append((Revision(target=target, tags=tags, lock=lock), record))
        if len(self._pending) >= CHANGES_MAX:
            await self.flush()

    async def flush(self) -> None:
        pending = self._pending
        self._pending = []
        outcomes = await self._ingest.revise(self._bucket, [revision for revision, _ in pending])
        for (revision, record), outcome in zip(pending, outcomes, strict=True):
            if not outcome.is_ok:
                reason = f"it lacks the backup's tags or lock: {outcome.reason}"
                self._on_failure(revision.target.key, record, reason)
