"""Reads a bucket's versions from the cluster, in step with the keys of a backup."""

from collections.abc import AsyncIterator

from sos.service.ingest.messages import ListedVersion
from sos.tools.transfer.ingest_client import IngestClient


class ListingCursor:
    """The listing begins with the first question. A node of release 0.9.0 omits the ACLs."""

    def __init__(self, ingest: IngestClient, bucket: str, prefix: str) -> None:
        self._ingest = ingest
        self._bucket = bucket
        self._prefix = prefix
        self._listing: AsyncIterator[ListedVersion] | None = None
        self._next: ListedVersion | None = None

    async def versions_of(self, key: str) -> AsyncIterator[ListedVersion]:
        """Yield the versions of ``key``, newest first. Ask for the keys in byte order."""
        if self._listing is None:
            has_acls = await self._ingest.lists_acls(self._bucket)
            self._listing = self._ingest.list_versions(
                self._bucket, self._prefix, with_acls=has_acls
            )
            self._next = await anext(self._listing, None)
        while (listed := self._next) is not None and listed.key.encode() <= key.encode():
            self._next = await anext(self._listing, None)
            if listed.key == key:
                yield listed
