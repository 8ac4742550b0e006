"""Finds the versions of a bucket at the source, without trusting any one listing.

The version listing is checked against the plain listing. A key on which they disagree is listed
again on its own, because stores lose entries at page boundaries. A GET settles what remains.
"""

from typing import Final

from sos.base.concurrency import for_each
from sos.catalog.schema.model import Versioning
from sos.s3.protocol.version_ids import NULL_ID
from sos.tools.movers.importer.objects.digests import etag_of
from sos.tools.movers.importer.objects.inventory import Inventory
from sos.tools.movers.importer.report import BucketReport, Kind, Sample
from sos.tools.movers.importer.sources.listing import (
    PAGE_SIZE,
    Listing,
    NoSuchListing,
    SourceVersion,
    Unlisted,
    header_time_ms,
    is_outage,
    is_utf8,
)
from sos.tools.movers.importer.sources.s3_bucket import VERSION_HEADER, S3Bucket
from sos.tools.movers.importer.sources.source import SourceBucket
from sos.tools.transfer.meter import Meter
from sos.tools.transfer.s3_replies import S3ClientError

_OTHER_PAGE_SIZE: Final = 937  # A second scan has its page boundaries at other keys.


class Scan:
    """Fills the source's side of an inventory. It does not repeat what ``earlier`` has reported."""

    def __init__(
        self,
        source: SourceBucket,
        inventory: Inventory,
        report: BucketReport,
        meter: Meter,
        *,
        parallel: int,
        earlier: Scan | None = None,
    ) -> None:
        self.inventory = inventory
        self.is_complete = True
        self.is_versioned = source.settings.versioning not in (None, Versioning.NEVER)
        self.is_consistent = True  # The listings agree, and their keys are in order.
        self.fingerprint = 0  # The sum of the hashes of the first listing's entries.
        self._source = source
        self._report = report
        self._meter = meter
        self._parallel = parallel
        self._earlier = earlier
        self._is_in_key_order = True
        self._disputed = Sample()
        self._without_history = Sample()

    async def run(self) -> None:
        """Raises: S3ClientError if nothing can be listed, or the source stops answering."""
        if not isinstance(self._source, S3Bucket):  # A walk of directories skips nothing.
            await self._add_pages()
            return
        await self._list_versions()
        earlier = self._earlier
        is_confirmed = earlier and earlier.is_consistent and earlier.fingerprint == self.fingerprint
        if is_confirmed or not self.is_complete:
            return
        try:
            await self._cross_check()
        except S3ClientError as error:
            if is_outage(error):
                raise  # The keys that were being listed again may lack versions.
            self._fail(f"the listing could not be checked against a second one: {error}")
        if self._disputed.count:
            keys = self._disputed.describe("key")
            self._note(f"the source's listings disagree on {keys}, so they were combined")
        if self._without_history.count:
            keys = self._without_history.describe("key")
            self._note(f"the version listing omits {keys}, whose older versions cannot be known")

    @property
    def _endpoint(self) -> S3Bucket:
        assert isinstance(self._source, S3Bucket), "only an endpoint has several listings"
        return self._source

    # --- the first listing ------------------------------------------------------------------------
    async def _list_versions(self) -> None:
        source = self._endpoint
        try:
            await self._add_pages()
        except NoSuchListing as error:
            source.listing = Listing.OBJECTS
            if source.settings.versioning is not Versioning.NEVER:
                self._fail(f"only current versions can be listed: {error}")
            await self._add_pages()
            self._note("the source has no version listing, so only its plain listings were read")

    async def _add_pages(self) -> None:
        """Add the listing to the inventory. After a failure, the keys listed so far remain."""
        newest = None  # The first entry of the last key.
        page_size = PAGE_SIZE if self._earlier is None else _OTHER_PAGE_SIZE
        try:
            async for page in self._source.version_pages(page_size):
                for unlisted in page.unlisted:
                    self._report_unlisted(unlisted)
                valid = self._with_valid_keys(page.versions)
                for version in valid:
                    if newest is None or version.key != newest.key:
                        newest = version
                    elif version.is_latest and not newest.is_latest and self._earlier is None:
                        message = "the source lists its current version after an older one"
                        self._report.problem(Kind.ORDER, message, version.key)
                    self.is_versioned |= not version.is_null
                    self.fingerprint += hash(version)
                self.inventory.add_source(valid)
        except S3ClientError as error:
            if newest is None:
                raise
            self.inventory.forget_source(newest.key)
            self._fail(f"the listing failed at this key: {error}", newest.key)

    def _report_unlisted(self, unlisted: Unlisted) -> None:
        key = unlisted.key
        if (self._earlier or self).inventory.mark_reported(key if is_utf8(key) else ascii(key), ""):
            self._report.problem(Kind.UNREADABLE, unlisted.message, key)

    def _with_valid_keys(self, versions: list[SourceVersion]) -> list[SourceVersion]:
        self._meter.advance(count=len(versions))
        valid = []
        for version in versions:
            if is_utf8(version.key):
                valid.append(version)
            elif self._earlier is None and self.inventory.mark_reported(ascii(version.key), ""):
                self._report.problem(Kind.REFUSED, "the key is not UTF-8", version.key)
        return valid

    # --- the cross-check --------------------------------------------------------------------------
    async def _cross_check(self) -> None:
        for listing in (Listing.OBJECTS_V2, Listing.OBJECTS):
            if listing is not self._endpoint.listing and await self._list_current(listing):
                break
        else:
            self._note("the source has no second listing, so keys that it omits cannot be found")
            return
        self.is_consistent = not self.inventory.find_disputes() and self._is_in_key_order
        await for_each(self.inventory.disputed_keys(), self._settle, self._parallel)
        if self.is_versioned and (self._disputed.count or not self._is_in_key_order):
            await self._list_by_folder()

    async def _list_current(self, listing: Listing) -> bool:
        """Add a plain listing to the inventory. Return False if the source lacks it."""
        last_key = ""
        try:
            async for page in self._endpoint.pages(listing):
                valid = self._with_valid_keys(page.versions)
                for version in valid:
                    self._is_in_key_order &= version.key > last_key
                    last_key = version.key
                self.inventory.add_plain(valid)
        except NoSuchListing:
            return False
        return True

    async def _list_by_folder(self) -> None:
        """Look for omitted keys that end in a delete marker, which no plain listing shows."""
        inventory = self.inventory

        async def list_folder(prefix: str) -> None:
            async for page in self._endpoint.pages(Listing.VERSIONS, prefix=prefix, delimiter="/"):
                inventory.add_folders(filter(is_utf8, page.folders))
                versions = self._with_valid_keys(page.versions)
                for key in dict.fromkeys(
                    version.key for version in versions if not inventory.find(version)
                ):
                    await self._settle(key)

        inventory.add_folders([""])
        done_count = 0
        while folders := inventory.folders_after(done_count):
            await for_each(iter(folders), list_folder, self._parallel)
            done_count += len(folders)

    async def _settle(self, key: str) -> None:
        plain = self.inventory.plain_entry(key)
        if plain is not None and plain.modified_ms < self._source.settings.read_ms:
            self._disputed.add(key)  # No write between the two listings explains the difference.
        try:
            if self.is_versioned:
                await self._list_again(key)
            if plain is not None:
                await self._take_current(await self._under_served_key(plain))
        except S3ClientError as error:
            self.inventory.forget_source(key)
            if is_outage(error):
                raise
            self._fail(f"the listings disagree on this key, and a check failed: {error}", key)

    async def _list_again(self, key: str) -> None:
        is_first = True
        async for version in self._source.versions_of(key):
            if is_first:
                self.inventory.forget_source(key)
                is_first = False
            self.inventory.add_source([version])

    async def _under_served_key(self, plain: SourceVersion) -> SourceVersion:
        """A store with directories may list the object ``a`` as ``a/`` once ``a/b`` exists."""
        key = plain.key.removesuffix("/")
        if key in ("", plain.key) or not plain.size_bytes or self.inventory.plain_entry(key):
            return plain
        headers = await self._endpoint.served_headers(key)
        return plain._replace(key=key) if headers and etag_of(headers) == plain.etag else plain

    async def _take_current(self, plain: SourceVersion) -> None:
        """Make the version that the plain listing shows the newest of its key."""
        newest = self.inventory.newest(plain.key)
        if newest is not None and newest.content == plain.content:
            return
        if not self.is_versioned:
            self.inventory.forget_source(plain.key)
            self.inventory.add_source([plain])
            return
        headers = await self._endpoint.served_headers(plain.key)
        if not headers:
            return
        is_new = (header_time_ms(headers, "last-modified") or 0) >= self._source.settings.read_ms
        if is_new and etag_of(headers) != plain.etag:
            return  # The key has been written since the plain listing.
        current = plain._replace(version_id=headers.get(VERSION_HEADER) or NULL_ID)
        if not self.inventory.find(current):
            self._without_history.add(current.key)
            self.inventory.add_source([current])
        self.inventory.make_newest(current)

    def _fail(self, message: str, key: str | None = None) -> None:
        self.is_complete = self.is_consistent = False
        if self._earlier is None:
            self._report.problem(Kind.LISTING, f"{message}; no deletion was applied", key)
        elif self._earlier.is_complete:
            self._report.problem(Kind.LISTING, f"{message}; the comparison is incomplete", key)

    def _note(self, text: str) -> None:
        if self._earlier is None:
            self._report.note(text)
