"""Compares and replaces the public ACLs of versions that an earlier run has copied."""

from collections.abc import Iterator

from sos.base.concurrency import for_each
from sos.base.errors import SosError
from sos.s3.access.buckets.acl import grants_of, is_public
from sos.service.ingest.messages import ListedVersion
from sos.tools.movers.importer.objects.inventory import Inventory
from sos.tools.movers.importer.report import Sample
from sos.tools.movers.importer.sources.listing import SourceVersion
from sos.tools.movers.importer.sources.source import SourceBucket
from sos.tools.transfer.ingest_client import IngestClient

_Copy = tuple[SourceVersion, ListedVersion]


class ObjectAcls:
    """Each examined version costs a request to the source. The methods raise SosError."""

    def __init__(
        self, source: SourceBucket, ingest: IngestClient, inventory: Inventory, parallel: int
    ) -> None:
        self._source = source
        self._ingest = ingest
        self._inventory = inventory
        self._parallel = parallel

    async def find_more_open(self, *, may_be_public: bool, replaces: bool = False) -> Sample:
        """Return the versions whose ACL grants more than the source's, and correct on request."""
        found = Sample()

        async def examine(pair: _Copy) -> None:
            version, copy = pair
            acl = (await self._source.acl(version, may_be_public=may_be_public)).canned
            if not set(grants_of(copy.acl)) <= set(grants_of(acl)):
                found.add(version.key)
                if replaces:
                    await self._put(copy, acl)

        if self._inventory.has_public_acls:
            public = (pair for pair in self._copies() if is_public(pair[1].acl))
            await for_each(public, examine, self._parallel)
        return found

    async def add_withheld(self) -> None:
        """Give each private copy the public ACL of its version."""

        async def add(pair: _Copy) -> None:
            version, copy = pair
            if acl := (await self._source.acl(version, may_be_public=True)).canned:
                await self._put(copy, acl)

        private = (pair for pair in self._copies() if not grants_of(pair[1].acl))
        await for_each(private, add, self._parallel)

    def _copies(self) -> Iterator[_Copy]:
        for key in self._inventory.source_keys():
            for step in self._inventory.history(key):
                if not step.version.is_marker and (copy := step.copy):
                    yield step.version, copy

    async def _put(self, copy: ListedVersion, acl: str) -> None:
        outcome = await self._ingest.put_acl(self._source.name, copy, acl)
        if not outcome.is_ok:
            raise SosError(f"cannot replace the ACL of {copy.key!r}: {outcome.reason}")
