"""Reads the versions of one bucket from an S3 endpoint, with their attributes.

An ordinary version costs one GET. Tags, an ACL and each part of a multipart version cost one more
request. A download names the version's id or its ETag, so that it returns the listed bytes.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import aclosing, asynccontextmanager
from functools import partial
from typing import Final

from sos.base.limits import PARTS_MAX
from sos.catalog.schema.fields import Tags
from sos.catalog.schema.model import Versioning
from sos.s3.protocol.encryption import AES256, KEY_ID_HEADER, SSE_HEADER
from sos.service.ingest.messages import NewVersion
from sos.shared.differences import Consequence
from sos.tools.movers.importer.configuration.acls import TranslatedAcl, translate_acl
from sos.tools.movers.importer.configuration.settings import SourceSettings
from sos.tools.movers.importer.objects.digests import (
    Contradiction,
    Digests,
    etag_of,
    part_count,
)
from sos.tools.movers.importer.report import BucketReport, Kind
from sos.tools.movers.importer.sources.listing import (
    Listing,
    Page,
    SourceVersion,
    header_time_ms,
    is_unsupported,
    list_pages,
)
from sos.tools.movers.importer.sources.source import SourceBucket, merge_headers
from sos.tools.transfer.s3_client import Download, S3Client
from sos.tools.transfer.s3_replies import Reply, S3ClientError, S3Refused

VERSION_HEADER: Final = "x-amz-version-id"
_PART_COUNT_HEADER: Final = "x-amz-mp-parts-count"
_NO_LOCK_CODES: Final = (
    "NoSuchObjectLockConfiguration",
    "NoSuchObjectLegalHold",
    "ObjectLockConfigurationNotFoundError",
)
_LOCK_SELECTORS: Final = ("retention", "legal-hold")
_KEY_PAGE_SIZE: Final = 100


class S3Bucket(SourceBucket):
    """A bucket at an S3 endpoint."""

    def __init__(
        self,
        client: S3Client,
        name: str,
        settings: SourceSettings,
        report: BucketReport,
        *,
        keeps_encryption: bool,
    ) -> None:
        super().__init__(name, settings, report, keeps_encryption=keeps_encryption)
        self.listing = Listing.VERSIONS  # A scan changes this if the source lacks that listing.
        self.pages = partial(list_pages, client, name)
        self._client = client
        self._owner_id = settings.owner_id
        self._has_checked_permissions = False
        self._hides_locks = False
        # If this message is set, a public ACL is copied only if an anonymous request confirms it.
        self.unconfirmed_acls = ""

    # --- listings ---------------------------------------------------------------------------------
    def version_pages(self, page_size: int) -> AsyncGenerator[Page]:
        return self.pages(self.listing, page_size=page_size)

    async def versions_of(self, key: str) -> AsyncGenerator[SourceVersion]:
        """List one key again. It sorts before all other keys that have it as their prefix."""
        # A store with directories may list everything below ``key/`` first.
        delimiter = "" if key.endswith("/") else "/"
        pages = self.pages(self.listing, prefix=key, delimiter=delimiter, page_size=_KEY_PAGE_SIZE)
        async with aclosing(pages):
            async for versions, folders, _ in pages:
                for version in versions:
                    if version.key == key:
                        yield version
                is_past_key = versions[-1].key != key if versions else bool(folders)
                if is_past_key:
                    return

    async def is_gone(self, version: SourceVersion) -> bool:
        try:
            if await self._is_listed(version):
                return False
            return version.is_marker or await self.served_etag(version) != version.etag
        except S3ClientError:
            return False

    async def _is_listed(self, version: SourceVersion) -> bool:
        async with aclosing(self.versions_of(version.key)) as versions:
            async for listed in versions:
                if listed.origin == version.origin:
                    return True
        return False

    async def exists(self, key: str) -> bool:
        """Return whether the key has a current version other than a delete marker."""
        try:
            await self._client.request("HEAD", self.name, key)
        except S3Refused as error:
            if error.status == 404:
                return False
            raise
        return True

    async def served_headers(self, key: str, *query: tuple[str, str]) -> Mapping[str, str]:
        """Return the headers of a GET, or none after a 404. Some stores answer HEAD differently."""
        try:
            async with self._client.download(self.name, key, query=query) as download:
                return download.headers
        except S3Refused as error:
            if error.status == 404:
                return {}
            raise

    async def served_etag(self, version: SourceVersion) -> str:
        """Return the ETag of a GET, which need not be the listed one, or "" after a 404."""
        return etag_of(await self.served_headers(version.key, *self._query(version)))

    # --- bodies -----------------------------------------------------------------------------------
    @asynccontextmanager
    async def download(
        self, version: SourceVersion, *, trusts_etag: bool
    ) -> AsyncIterator[Download]:
        """Start to read a version. The client resumes the body after a broken connection.

        Without ``trusts_etag``, the reply may have another ETag than the listing if it has the
        listed id, size and time. Raises: Contradiction if the reply may be of another version.
        """
        headers = {"x-amz-checksum-mode": "ENABLED", **(_condition(version) if trusts_etag else {})}
        try:
            async with self._client.download(
                self.name,
                version.key,
                query=self._query(version),
                headers=headers,
                stored_bytes=version.size_bytes,
            ) as download:
                _check_identity(version, download, trusts_etag=trusts_etag)
                yield download
        except S3Refused as error:
            if error.status == 412:
                raise Contradiction("the source does not accept the version's ETag") from error
            raise

    async def part_sizes(self, version: SourceVersion, etag: str) -> tuple[int, ...]:
        """Return the sizes of the parts that ``etag`` states, or () if the source shows none.

        Raises: Contradiction if they fit neither the ETag nor the version's size.
        """
        count = part_count(etag)
        if not 0 < count <= PARTS_MAX:
            return ()
        sizes = []
        rest_bytes = version.size_bytes
        for number in range(1, count):
            try:
                size_bytes = await self._part_size(version, number, count)
            except S3Refused as error:
                if error.status in (400, 404, 416, 501):
                    return ()
                raise
            if size_bytes is None:
                return ()
            if not 0 < size_bytes <= rest_bytes:
                raise Contradiction("its parts do not add up to its size")
            sizes.append(size_bytes)
            rest_bytes -= size_bytes
        return (*sizes, rest_bytes)

    async def _part_size(self, version: SourceVersion, number: int, count: int) -> int | None:
        query = [*self._query(version), ("partNumber", str(number))]
        reply = await self._client.request("HEAD", self.name, version.key, query=query)
        length, stated_count = map(reply.headers.get, ("content-length", _PART_COUNT_HEADER))
        if not length or not length.isdecimal() or (reply.status != 206 and not stated_count):
            return None
        if stated_count not in (None, str(count)):
            raise Contradiction("it has another number of parts than its ETag states")
        if reply.status == 206 or int(length) < version.size_bytes:
            return int(length)
        # Some stores select the part only in a GET. Its body is left unread.
        async with self._client.download(self.name, version.key, query=query) as download:
            if download.status != 206:
                raise Contradiction("each of its parts has the size of the whole")
            return download.size

    # --- attributes -------------------------------------------------------------------------------
    async def describe(
        self,
        version: SourceVersion,
        headers: dict[str, str],
        digests: Digests,
        follows: bytes | None,
    ) -> NewVersion:
        await self._check_permissions(version)
        return await super().describe(version, headers, digests, follows)

    async def kms_key_id(self, version: SourceVersion) -> str | None:
        """Return the version's KMS key, or None if it has none or the source refuses to read it."""
        try:
            reply = await self._client.request(
                "HEAD", self.name, version.key, query=self._query(version)
            )
        except S3Refused as error:
            if error.status not in (400, 403, 404):
                raise
            return None
        is_kms = reply.headers.get(SSE_HEADER, AES256) != AES256
        return reply.headers.get(KEY_ID_HEADER, "") if is_kms else None

    async def tags(self, version: SourceVersion) -> Tags | None:
        reply = await self._subresource(version, "tagging")
        if reply is None:
            return None
        elements = reply.xml("Tagging").iterfind("TagSet/Tag")
        given = ((tag.findtext("Key") or "", tag.findtext("Value") or "") for tag in elements)
        return self._accepted_tags(version, given)

    async def _lock_headers(self, version: SourceVersion) -> Mapping[str, str]:
        await self._check_permissions(version)
        query = self._query(version)
        reply = await self._client.request("HEAD", self.name, version.key, query=query)
        return merge_headers(reply.raw_headers)

    async def shows_lock(self, version: SourceVersion) -> bool:
        for selector in _LOCK_SELECTORS:
            await self._subresource(version, selector)
        return not self._hides_locks

    async def acl(self, version: SourceVersion, *, may_be_public: bool) -> TranslatedAcl:
        reply = None if self.settings.acl is None else await self._subresource(version, "acl")
        acl = self._translated(reply, may_be_public=may_be_public)
        must_confirm = acl.canned and self.unconfirmed_acls
        if must_confirm and not await self.serves_anonymously(version.key, *self._query(version)):
            self._report.differs("object_acls", Consequence.STRICTER, self.unconfirmed_acls)
            return acl._replace(canned="")
        return acl

    async def may_have_public_acl(self, key: str) -> bool:
        """Whether an ACL could be what makes the key's current version public."""
        if self.settings.acl is None:
            return "acl" in self.settings.unreadable
        try:
            reply = await self._client.request("GET", self.name, key, query=[("acl", "")])
        except S3Refused as error:
            return not is_unsupported(error)
        return bool(self._translated(reply, may_be_public=True).canned)

    def _translated(self, reply: Reply | None, *, may_be_public: bool) -> TranslatedAcl:
        if reply is None:
            return TranslatedAcl("", "")
        document = reply.xml("AccessControlPolicy")
        return translate_acl(document, self._owner_id, may_be_public=may_be_public)

    async def serves_anonymously(self, key: str, *query: tuple[str, str]) -> bool:
        return await self._client.is_public("HEAD", self.name, key, query)

    async def lists_anonymously(self) -> bool:
        return await self._client.is_public("GET", self.name, "", [("max-keys", "1")])

    async def _check_permissions(self, version: SourceVersion) -> None:
        """Ask once for the attributes that a GET silently omits if the keys may not read them."""
        if self._has_checked_permissions:
            return
        self._has_checked_permissions = True
        for selector in ("tagging", *(_LOCK_SELECTORS * self.settings.has_lock)):
            await self._subresource(version, selector)

    async def _subresource(self, version: SourceVersion, selector: str) -> Reply | None:
        """Return a document of the version, or None if there is none or it may not be read."""
        query = [*self._query(version), (selector, "")]
        try:
            return await self._client.request("GET", self.name, version.key, query=query)
        except S3Refused as error:
            if error.code == "AccessDenied":
                message = f"the source's keys may not read the {selector} of some or all objects"
                self._report.problem_once(Kind.ATTRIBUTE, message)
                if selector in _LOCK_SELECTORS:
                    self._hides_locks = True
                    lost = "The source's keys may not read the locks of objects."
                    self._report.differs("object_locks", Consequence.MORE_DELETABLE, lost)
            elif not is_unsupported(error) and error.code not in _NO_LOCK_CODES:
                raise
            return None

    def _query(self, version: SourceVersion) -> list[tuple[str, str]]:
        has_versions = self.listing is Listing.VERSIONS
        is_versioned = has_versions and self.settings.versioning is not Versioning.NEVER
        return [("versionId", version.version_id)] if is_versioned or not version.is_null else []


def _check_identity(version: SourceVersion, download: Download, *, trusts_etag: bool) -> None:
    """Raise Contradiction unless the reply is of the listed version.

    Some stores ignore If-Match or the version id.
    """
    headers = download.headers
    if download.size not in (None, version.size_bytes):
        raise Contradiction(
            f"the source lists {version.size_bytes:,} bytes, but sends {download.size:,}"
        )
    if not version.etag or etag_of(headers) in ("", version.etag):
        return
    modified_ms = header_time_ms(headers, "last-modified") or version.modified_ms
    has_other_time = abs(modified_ms - version.modified_ms) >= 1000
    has_other_id = headers.get(VERSION_HEADER, version.version_id) != version.version_id
    if trusts_etag or has_other_time or has_other_id:
        raise Contradiction("the source sends another version than it lists")


def _condition(version: SourceVersion) -> dict[str, str]:
    """Return the If-Match header for a null version, the only version that can be overwritten."""
    is_usable = version.etag and version.etag.isascii() and version.etag.isprintable()
    return {"if-match": f'"{version.etag}"'} if version.is_null and is_usable else {}
