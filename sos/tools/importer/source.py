"""Reads the versions of one bucket from the source, with their attributes.

An ordinary version costs one GET. Tags, an ACL and each part of a multipart version cost one more
request. Every request names the version's id or its ETag, so that all replies describe the same
bytes.
"""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Mapping
from contextlib import aclosing, asynccontextmanager
from typing import Final

from sos.base.limits import MIB, PARTS_MAX
from sos.catalog.schema.fields import Tags
from sos.catalog.schema.model import Checksum, ObjectLock, StoredHeaders, Versioning
from sos.s3.documents.object_lock import LOCK_HEADERS, parse_lock_headers
from sos.s3.documents.tagging import OBJECT_TAGS_MAX, check_tags
from sos.s3.errors import InvalidStorageClass, S3Error
from sos.s3.protocol.checksums import COMPOSITE, HEADER_PREFIX, TYPE_HEADER, parse_object_checksum
from sos.s3.protocol.metadata import STORAGE_CLASS_HEADER, parse_stored_headers
from sos.service.ingest.messages import NewVersion, Part
from sos.tools.importer.acls import translate_acl
from sos.tools.importer.listing import SourceVersion, is_unsupported, list_pages
from sos.tools.importer.report import BucketReport, Kind
from sos.tools.importer.settings import SourceSettings
from sos.tools.transfer.s3_client import Download, S3Client
from sos.tools.transfer.s3_replies import Reply, S3ClientError, S3Refused

_MD5_ETAG: Final = re.compile(r"[0-9a-f]{32}(?:-([1-9][0-9]{0,4}))?")
_PART_BYTES_MIN: Final = 5 * MIB
_ENCRYPTION_HEADER: Final = "x-amz-server-side-encryption"
_LOST_HEADERS: Final = {
    "x-amz-missing-meta": "the source withholds metadata that is not valid in an HTTP header",
    "x-amz-website-redirect-location": "SOS does not store the website redirect location",
}
_KEY_PAGE_SIZE: Final = 100


class SourceBucket:
    """A bucket at the source. The methods report lost attributes, and raise S3ClientError."""

    def __init__(
        self,
        client: S3Client,
        name: str,
        settings: SourceSettings,
        report: BucketReport,
        *,
        has_versions: bool,
        may_be_public: bool,
        keeps_encryption: bool,
    ) -> None:
        self._client = client
        self._name = name
        self._settings = settings
        self._owner_id = settings.owner_id
        self._report = report
        self._has_versions = has_versions
        self._may_be_public = may_be_public
        self._keeps_encryption = keeps_encryption
        self._has_checked_permissions = False

    # --- listings ---------------------------------------------------------------------------------
    async def versions_of(self, key: str) -> AsyncGenerator[SourceVersion, None]:
        """List one key again. It sorts before all other keys that have it as their prefix."""
        pages = list_pages(
            self._client,
            self._name,
            has_versions=self._has_versions,
            prefix=key,
            page_size=_KEY_PAGE_SIZE,
        )
        async with aclosing(pages):
            async for page in pages:
                own = [version for version in page if version.key == key]
                for version in own:
                    yield version
                if page and page[-1].key != key:
                    return

    async def exists(self, key: str) -> bool:
        """Return whether the key has a current version other than a delete marker."""
        try:
            await self._client.request("HEAD", self._name, key)
        except S3Refused as error:
            if error.status == 404:
                return False
            raise
        return True

    # --- bodies -----------------------------------------------------------------------------------
    @asynccontextmanager
    async def download(self, version: SourceVersion) -> AsyncIterator[Download]:
        """Start to read a version. The client resumes the body after a broken connection."""
        headers = {**_condition(version), "x-amz-checksum-mode": "ENABLED"}
        async with self._client.download(
            self._name, version.key, query=self._query(version), headers=headers
        ) as download:
            # Some stores ignore If-Match.
            etag = download.headers.get("etag", version.etag).strip('"')
            has_other_size = download.size not in (None, version.size_bytes)
            if has_other_size or (version.etag and etag != version.etag):
                raise S3ClientError("its size or ETag differs from the listing: import again")
            yield download

    async def parts(self, version: SourceVersion) -> tuple[Part, ...]:
        """Return the parts of a multipart version, or nothing if the source does not show them."""
        found = _MD5_ETAG.fullmatch(version.etag)
        count = int(found[1] or 0) if found else 0
        if not 0 < count <= PARTS_MAX:
            return ()
        parts, rest_bytes = [], version.size_bytes
        for number in range(1, count):
            try:
                reply = await self._request("HEAD", version, ("partNumber", str(number)))
            except S3Refused as error:
                if error.status in (400, 416, 501):
                    return ()
                raise
            length = reply.headers.get("content-length", "")
            size_bytes = int(length) if length.isdecimal() else 0
            is_part = reply.status == 206 or "x-amz-mp-parts-count" in reply.headers
            if not is_part or not _PART_BYTES_MIN <= size_bytes <= rest_bytes:
                return ()
            parts.append(Part(number=number, size_bytes=size_bytes))
            rest_bytes -= size_bytes
        return (*parts, Part(number=count, size_bytes=rest_bytes))

    async def describe(
        self,
        version: SourceVersion,
        download: Download,
        parts: tuple[Part, ...],
        follows: bytes | None,
    ) -> NewVersion:
        """Return what to store with the body. Raises: S3Error if SOS cannot store the metadata."""
        headers = _merge_headers(download.raw_headers)
        stored = self._stored_headers(version, headers)
        await self._check_permissions(version)
        checksum, is_composite = _parse_checksum(headers)
        if is_composite and not parts:
            self._lost(version, "the checksum was replaced, because the part sizes are unknown")
            checksum, is_composite = None, False
        encryption = headers.get(_ENCRYPTION_HEADER) if self._keeps_encryption else None
        if encryption not in (None, "AES256"):
            message = "SOS has no SSE-KMS, so objects that use it are encrypted with SSE-S3"
            self._report.problem_once(Kind.ATTRIBUTE, message)
        has_tags = headers.get("x-amz-tagging-count", "0") != "0"
        return NewVersion(
            key=version.key,
            origin=version.origin,
            follows=follows,
            modified_ms=version.modified_ms,
            is_null=version.is_null,
            size_bytes=version.size_bytes,
            etag=version.etag or headers.get("etag", "").strip('"'),
            is_etag_digest=_is_etag_digest(version.etag, headers, parts),
            checksum=checksum,
            is_composite=is_composite,
            parts=parts,
            headers=stored,
            tags=(await self.tags(version) or ()) if has_tags else (),
            acl=await self._acl(version),
            lock=self._lock(version, headers),
            needs_encryption=encryption is not None,
        )

    # --- attributes -------------------------------------------------------------------------------
    async def tags(self, version: SourceVersion) -> Tags | None:
        """Return the tags that SOS accepts, or None if the source does not show them."""
        reply = await self._subresource(version, "tagging")
        if reply is None:
            return None
        tags: Tags = ()
        for element in reply.xml("Tagging").iterfind("TagSet/Tag"):
            tag = (element.findtext("Key") or "", element.findtext("Value") or "")
            try:
                tags = check_tags((*tags, tag), OBJECT_TAGS_MAX)
            except S3Error as error:
                self._lost(version, f"the tag {tag[0]!r} was not stored: {error.message}")
        return tags

    async def lock(self, version: SourceVersion) -> ObjectLock | None:
        """Return the retention and legal hold, or None if the bucket has no object lock."""
        if not self._settings.has_lock:
            return None
        await self._check_permissions(version)
        reply = await self._request("HEAD", version)
        return self._lock(version, _merge_headers(reply.raw_headers)) or ObjectLock()

    def _lock(self, version: SourceVersion, headers: Mapping[str, str]) -> ObjectLock | None:
        # After a retention is removed, MinIO sends its headers with empty values.
        given = {name: headers[name] for name in LOCK_HEADERS if headers.get(name)}
        if given and not self._settings.has_lock:
            self._lost(version, "the lock was not stored, because the bucket has no object lock")
            return None
        try:
            return parse_lock_headers(given)
        except S3Error as error:
            self._lost(version, f"the retention and legal hold were not stored: {error.message}")
            return None

    def _stored_headers(self, version: SourceVersion, headers: dict[str, str]) -> StoredHeaders:
        try:
            stored = parse_stored_headers(headers)
        except InvalidStorageClass:
            self._lost(
                version, f"the storage class {headers.pop(STORAGE_CLASS_HEADER)} was dropped"
            )
            stored = parse_stored_headers(headers)
        for name, message in _LOST_HEADERS.items():
            if name in headers:
                self._lost(version, message)
        return stored

    async def _acl(self, version: SourceVersion) -> str:
        reply = None if self._settings.acl is None else await self._subresource(version, "acl")
        if reply is None:
            return ""
        document = reply.xml("AccessControlPolicy")
        acl = translate_acl(document, self._owner_id, may_be_public=self._may_be_public)
        if acl.lost:
            message = f"these grants were not stored: {acl.lost}"
            self._report.problem(Kind.ACL, message, version.key, version.version_id)
        return acl.canned

    async def _check_permissions(self, version: SourceVersion) -> None:
        """Ask once for the attributes that a GET silently omits if the keys may not read them."""
        if self._has_checked_permissions:
            return
        self._has_checked_permissions = True
        for selector in ("tagging", *(("retention", "legal-hold") * self._settings.has_lock)):
            await self._subresource(version, selector)

    async def _subresource(self, version: SourceVersion, selector: str) -> Reply | None:
        """Return a document of the version, or None if there is none or it may not be read."""
        query = [*self._query(version), (selector, "")]
        try:
            return await self._client.request("GET", self._name, version.key, query=query)
        except S3Refused as error:
            if error.code == "AccessDenied":
                message = f"the source's keys may not read the {selector} of some or all objects"
                self._report.problem_once(Kind.ATTRIBUTE, message)
            elif not is_unsupported(error) and error.code != "NoSuchObjectLockConfiguration":
                raise
            return None

    async def _request(self, method: str, version: SourceVersion, *query: tuple[str, str]) -> Reply:
        return await self._client.request(
            method,
            self._name,
            version.key,
            query=[*self._query(version), *query],
            headers=_condition(version),
        )

    def _query(self, version: SourceVersion) -> list[tuple[str, str]]:
        is_versioned = self._has_versions and self._settings.versioning is not Versioning.NEVER
        return [("versionId", version.version_id)] if is_versioned or not version.is_null else []

    def _lost(self, version: SourceVersion, message: str) -> None:
        self._report.problem(Kind.ATTRIBUTE, message, version.key, version.version_id)


def _condition(version: SourceVersion) -> dict[str, str]:
    """Only the null version can be overwritten."""
    is_usable = version.etag and version.etag.isascii() and version.etag.isprintable()
    return {"if-match": f'"{version.etag}"'} if version.is_null and is_usable else {}


def _merge_headers(raw_headers: Iterable[tuple[bytes, bytes]]) -> dict[str, str]:
    """Decode headers as the gateway decodes those of a PUT. Repeated ones are joined."""
    headers: dict[str, str] = {}
    for raw_name, raw_value in raw_headers:
        name = raw_name.decode("latin-1").lower()
        try:
            value = raw_value.decode()
        except UnicodeDecodeError:
            value = raw_value.decode("latin-1")
        headers[name] = f"{headers[name]},{value}" if name in headers else value
    return headers


def _parse_checksum(headers: Mapping[str, str]) -> tuple[Checksum | None, bool]:
    """Return the version's checksum, and whether it is composite. Raises: S3Error."""
    for name, text in headers.items():
        if name.startswith(HEADER_PREFIX) and (checksum := parse_object_checksum(name, text)):
            return checksum, "-" in text or headers.get(TYPE_HEADER) == COMPOSITE
    return None, False


def _is_etag_digest(etag: str, headers: Mapping[str, str], parts: tuple[Part, ...]) -> bool:
    """Return whether the ETag can be computed from the body (S3 API: Object, ETag)."""
    found = _MD5_ETAG.fullmatch(etag)
    if found is None or (found[1] and not parts):
        return False
    encryption = headers.get(_ENCRYPTION_HEADER)
    # MinIO computes a multipart ETag from the parts' encrypted ETags, even with SSE-S3.
    is_minio_multipart = bool(parts) and headers.get("server", "").startswith("MinIO")
    return encryption is None or (encryption == "AES256" and not is_minio_multipart)
