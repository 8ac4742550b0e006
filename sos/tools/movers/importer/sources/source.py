"""What an import needs from its source, and how a version's attributes become those of SOS."""

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from copy import replace
from typing import Final, Protocol

from sos.base.names.kms_key import DEFAULT_KMS_KEY
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.fields import Tags
from sos.catalog.schema.model import ObjectLock, StoredHeaders
from sos.s3.documents.object_lock import LOCK_HEADERS, parse_lock_headers
from sos.s3.documents.tagging import OBJECT_TAGS_MAX, check_tags
from sos.s3.errors import InvalidRedirectLocation, InvalidStorageClass, S3Error
from sos.s3.protocol.metadata import (
    REDIRECT_HEADER,
    STORAGE_CLASS_HEADER,
    parse_redirect_location,
    parse_stored_headers,
)
from sos.service.ingest.messages import ListedVersion, NewVersion
from sos.shared.differences import Consequence
from sos.tools.movers.importer.configuration.acls import TranslatedAcl
from sos.tools.movers.importer.configuration.kms import KmsMapping
from sos.tools.movers.importer.configuration.settings import SourceSettings
from sos.tools.movers.importer.minio.minio_source import Export
from sos.tools.movers.importer.objects.digests import (
    ENCRYPTION_HEADER,
    Digests,
)
from sos.tools.movers.importer.report import BucketReport, Kind, Report
from sos.tools.movers.importer.sources.listing import (
    Page,
    SourceBuckets,
    SourceVersion,
)
from sos.tools.transfer.s3_client import Download

_EVENT_HOLD_HEADER: Final = "x-amz-object-lock-event-hold"


class SourceStore(Protocol):
    """An S3 endpoint, or directories. The methods raise SosError.

    ``are_named`` says that the user chose the buckets, so the source need not show all of them.
    """

    name: str

    async def buckets(self, *, are_named: bool) -> SourceBuckets: ...

    async def configuration(
        self, name: str, report: BucketReport
    ) -> tuple[SourceSettings, BucketProtection | None]:
        """Read a bucket's settings, and the description of its protection that only SOS has."""

    def bucket(
        self, name: str, settings: SourceSettings, report: BucketReport, *, keeps_encryption: bool
    ) -> SourceBucket: ...

    async def identities(self) -> tuple[Export, str]:
        """Return MinIO's identities, and the access key that is assumed to be its root user's."""

    async def quota(self, name: str) -> int:
        """Return MinIO's limit for a bucket in bytes, or 0."""

    def report_uncovered(self, report: Report, *, are_named: bool) -> None:
        """Report what lies outside the buckets that were read."""


class SourceBucket(ABC):
    """A bucket at the source. The methods report lost attributes, and raise S3ClientError."""

    verifies_bodies = False  # A download fails if the body is damaged, whatever its ETag is.
    advice_on_mismatch = ""  # Ends the message about a body that does not fit its digests.

    def __init__(
        self, name: str, settings: SourceSettings, report: BucketReport, *, keeps_encryption: bool
    ) -> None:
        self.name = name
        self.settings = settings
        self.may_be_public = False  # Set once the settings that restrict public ACLs are stored.
        self.kms = KmsMapping(DEFAULT_KMS_KEY, report)  # Replaced once the cluster's key is known.
        self._report = report
        self._keeps_encryption = keeps_encryption
        self.has_clear_objects = self.has_decrypted_objects = False  # Among those read so far.

    @abstractmethod
    def version_pages(self, page_size: int) -> AsyncGenerator[Page]:
        """List all versions, those of one key newest first."""

    @abstractmethod
    def versions_of(self, key: str) -> AsyncGenerator[SourceVersion]:
        """List one key again."""

    @abstractmethod
    async def is_gone(self, version: SourceVersion) -> bool:
        """Return whether the source has certainly deleted or overwritten a listed version."""

    @abstractmethod
    async def exists(self, key: str) -> bool:
        """Return whether the source has a key for which ``versions_of`` yields nothing."""

    @abstractmethod
    async def served_etag(self, version: SourceVersion) -> str:
        """Return the ETag of a download, which need not be the listed one, or ""."""

    async def has_etag(self, version: SourceVersion, etag: str) -> bool:
        """Whether an intact copy may have this ETag. A listed ETag can differ from a served one."""
        return await self.served_etag(version) == etag

    @abstractmethod
    def download(
        self, version: SourceVersion, *, trusts_etag: bool
    ) -> AbstractAsyncContextManager[Download]:
        """Start to read a version. Without ``trusts_etag``, the caller checks the body itself."""

    @abstractmethod
    async def part_sizes(self, version: SourceVersion, etag: str) -> tuple[int, ...]:
        """Return the sizes of the parts that ``etag`` states, or () if the source shows none."""

    @abstractmethod
    async def tags(self, version: SourceVersion) -> Tags | None:
        """Return the tags that SOS accepts, or None if the source does not show them."""

    @abstractmethod
    async def _lock_headers(self, version: SourceVersion) -> Mapping[str, str]: ...

    async def shows_lock(self, version: SourceVersion) -> bool:
        """Whether the lock's headers are complete. A store omits what its keys may not read."""
        return True

    async def acl(self, version: SourceVersion, *, may_be_public: bool) -> TranslatedAcl:
        """Return the canned ACL that a copy of the version may have."""
        return TranslatedAcl("", "")

    async def _acl(self, version: SourceVersion) -> str:
        acl = await self.acl(version, may_be_public=self.may_be_public)
        if acl.lost:
            message = f"these grants were not stored: {acl.lost}"
            self._report.problem(Kind.ACL, message, version.key, version.version_id)
            self._report.differs("object_acls", Consequence.STRICTER, "Some grants are missing.")
        return acl.canned

    async def describe(
        self,
        version: SourceVersion,
        headers: dict[str, str],
        digests: Digests,
        follows: bytes | None,
    ) -> NewVersion:
        """Return what to store with the body. Raises: S3Error if SOS cannot store the metadata."""
        stored = self._stored_headers(version, headers)
        if digests.is_composite and not digests.parts:
            self._lost(version, "the checksum was replaced, because the part sizes are unknown")
            digests = replace(digests, checksum=None, is_composite=False)
        encryption = headers.get(ENCRYPTION_HEADER) if self._keeps_encryption else None
        self.has_clear_objects |= ENCRYPTION_HEADER not in headers
        self.has_decrypted_objects |= ENCRYPTION_HEADER in headers and encryption is None
        has_tags = headers.get("x-amz-tagging-count", "0") != "0"
        return NewVersion(
            key=version.key,
            origin=version.origin,
            follows=follows,
            modified_ms=version.modified_ms,
            is_null=version.is_null,
            size_bytes=version.size_bytes,
            etag=digests.etag,
            is_etag_digest=digests.is_etag_digest and not self.verifies_bodies,
            checksum=digests.checksum,
            is_composite=digests.is_composite,
            parts=digests.parts,
            headers=stored,
            tags=(await self.tags(version) or ()) if has_tags else (),
            acl=await self._acl(version),
            lock=self._lock(version, headers),
            needs_encryption=encryption is not None,
            kms_label=None if encryption is None else self.kms.label(headers),
        )

    def _accepted_tags(self, version: SourceVersion, given: Iterable[tuple[str, str]]) -> Tags:
        tags: Tags = ()
        for tag in given:
            try:
                tags = check_tags((*tags, tag), OBJECT_TAGS_MAX)
            except S3Error as error:
                self._lost(version, f"the tag {tag[0]!r} was not stored: {error.message}")
        return tags

    async def changed_lock(self, version: SourceVersion, copy: ListedVersion) -> ObjectLock | None:
        """Return the retention and legal hold if they differ from those of the copy."""
        if not self.settings.has_lock:
            return None
        lock = self._lock(version, await self._lock_headers(version)) or ObjectLock()
        if lock == (copy.lock or ObjectLock()):
            return None
        return lock if copy.lock is None or await self.shows_lock(version) else None

    def _lock(self, version: SourceVersion, headers: Mapping[str, str]) -> ObjectLock | None:
        if headers.get(_EVENT_HOLD_HEADER, "").upper() not in ("", "OFF"):
            self._lost(version, "SOS has no event hold: set a legal hold to protect the version")
        # After a retention is removed, MinIO sends its headers with empty values.
        given = {name: headers[name] for name in LOCK_HEADERS if headers.get(name)}
        if given and not self.settings.has_lock:
            self._lost(version, "the lock was not stored, because the bucket has no object lock")
            return None
        try:
            return parse_lock_headers(given)
        except S3Error as error:
            self._lost(version, f"the retention and legal hold were not stored: {error.message}")
            return None

    def _stored_headers(self, version: SourceVersion, headers: dict[str, str]) -> StoredHeaders:
        try:
            parse_redirect_location(headers)
        except InvalidRedirectLocation as error:
            del headers[REDIRECT_HEADER]
            self._lost(version, f"the website redirect location was dropped: {error.message}")
        try:
            stored = parse_stored_headers(headers, minio_compat=self.settings.is_minio)
        except InvalidStorageClass:
            self._lost(
                version, f"the storage class {headers.pop(STORAGE_CLASS_HEADER)} was dropped"
            )
            stored = parse_stored_headers(headers, minio_compat=self.settings.is_minio)
        if "x-amz-missing-meta" in headers:
            self._lost(version, "the source withholds metadata that is not valid in an HTTP header")
        return stored

    def _lost(self, version: SourceVersion, message: str) -> None:
        self._report.problem(Kind.ATTRIBUTE, message, version.key, version.version_id)


def merge_headers(raw_headers: Iterable[tuple[bytes, bytes]]) -> dict[str, str]:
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
