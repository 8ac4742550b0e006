"""Lists the buckets and the versions of the source."""

import heapq
from collections import deque
from collections.abc import AsyncGenerator, Mapping, Sequence
from email.utils import parsedate_to_datetime
from enum import Enum, auto
from itertools import groupby
from typing import Final, NamedTuple
from urllib.parse import unquote_plus

from msgspec import Struct

from sos.s3.protocol.version_ids import NULL_ID
from sos.shared.dates import parse_iso_ms
from sos.shared.origins import origin_of
from sos.tools.transfer.s3_client import S3Client
from sos.tools.transfer.s3_replies import Reply, S3ClientError, S3Refused, S3Unreachable, XmlElement

PAGE_SIZE: Final = 1000
_ARCHIVE_CLASSES: Final = frozenset({"GLACIER", "DEEP_ARCHIVE"})
_MARKERS_REMEMBERED: Final = 1000  # A listing that repeats one of these markers is in a loop.
_UNSUPPORTED_CODES: Final = frozenset({"NotImplemented", "InvalidRequest", "InvalidArgument"})
_NUMBER_MAX: Final = (1 << 63) - 1


class Listing(Enum):
    """An operation that lists a bucket."""

    VERSIONS = auto()
    OBJECTS_V2 = auto()
    OBJECTS = auto()


class SourceVersion(NamedTuple):
    """One entry of the source's listing. ``etag`` has no quotes."""

    key: str
    version_id: str
    is_latest: bool
    is_marker: bool
    etag: str
    size_bytes: int
    modified_ms: int
    is_archived: bool  # It may be unreadable, as in an archive class, so a dry run tries it.

    @property
    def content(self) -> tuple[bool, str, int]:
        """The fields on which all listings of the version should agree."""
        return self.is_marker, self.etag, self.size_bytes

    @property
    def is_null(self) -> bool:
        return self.version_id == NULL_ID

    @property
    def origin(self) -> bytes:
        """The identity of the version. It omits the endpoint, which may differ between runs."""
        return origin_of(self.version_id, self.etag, self.size_bytes, self.modified_ms)


class SourceBuckets(Struct, frozen=True):
    """The owner of the source's keys, and the creation time of each of its buckets."""

    owner_id: str
    created_ms: Mapping[str, int | None]


class Unlisted(Struct, frozen=True):
    """A key or folder whose versions cannot be listed, with the cause and the remedy."""

    key: str
    message: str


class Page(NamedTuple):
    """The entries and the common prefixes of one reply."""

    versions: list[SourceVersion]
    folders: list[str]
    unlisted: Sequence[Unlisted] = ()


class NoSuchListing(S3ClientError):
    """The source does not answer this kind of listing, or does not permit it."""


def is_unsupported(error: S3Refused) -> bool:
    """Return whether a refusal says that the store lacks the operation."""
    return error.status in (405, 501) or (error.status == 400 and error.code in _UNSUPPORTED_CODES)


def is_outage(error: S3ClientError) -> bool:
    """Return whether a request failed because the store is down or overloaded."""
    return isinstance(error, S3Unreachable) or (isinstance(error, S3Refused) and error.is_transient)


def is_object_listing(reply: Reply) -> bool:
    """Return whether the store ignored the request's subresource and listed the bucket."""
    return reply.body.lstrip().startswith(b"<") and b"<ListBucketResult" in reply.body[:200]


def header_time_ms(headers: Mapping[str, str], name: str) -> int | None:
    """Return the time in a header, or None if it is absent or invalid."""
    try:
        return int(parsedate_to_datetime(headers.get(name, "")).timestamp()) * 1000
    except ValueError, OverflowError:
        return None


async def list_buckets(client: S3Client) -> SourceBuckets:
    """Return all buckets of the source. Raises: S3ClientError."""
    created_ms: dict[str, int | None] = {}
    query: list[tuple[str, str]] = []
    while True:
        page = (await client.request("GET", query=query)).xml("ListAllMyBucketsResult")
        count = len(created_ms)
        for bucket in page.iterfind("Buckets/Bucket"):
            created = parse_iso_ms(bucket.findtext("CreationDate") or "")
            created_ms[bucket.findtext("Name") or ""] = created if created and created > 0 else None
        token = page.findtext("ContinuationToken")
        if not token:
            return SourceBuckets(page.findtext("Owner/ID") or "", created_ms)
        if query and len(created_ms) == count:
            raise S3ClientError("the source's list of buckets does not advance")
        query = [("continuation-token", token)]


async def list_pages(
    client: S3Client,
    bucket: str,
    listing: Listing,
    *,
    prefix: str = "",
    delimiter: str = "",
    page_size: int = PAGE_SIZE,
) -> AsyncGenerator[Page]:
    """Yield the pages of a listing, in the source's order.

    Raises: NoSuchListing before the first page, S3ClientError.
    """
    has_versions = listing is Listing.VERSIONS
    query = [("encoding-type", "url"), ("max-keys", str(page_size))]
    if has_versions:
        query.append(("versions", ""))
    elif listing is Listing.OBJECTS_V2:
        query.append(("list-type", "2"))
    if delimiter:
        query.append(("delimiter", delimiter))
    if prefix:
        query.append(("prefix", prefix))
    marker: list[tuple[str, str]] = []
    earlier: deque[list[tuple[str, str]]] = deque(maxlen=_MARKERS_REMEMBERED)
    while True:
        try:
            reply = await client.request("GET", bucket, query=query + marker)
        except S3Refused as error:
            if not marker and (is_unsupported(error) or error.code == "AccessDenied"):
                raise NoSuchListing(str(error)) from error
            raise
        if has_versions and not marker and is_object_listing(reply):
            raise NoSuchListing("the source ignores ?versions")
        page = reply.xml("ListVersionsResult" if has_versions else "ListBucketResult")
        is_encoded = page.findtext("EncodingType") == "url"
        entries = page.iterchildren("Version", "DeleteMarker", "Contents")
        versions = _interleave([_parse_entry(entry, is_encoded) for entry in entries])
        folders = [
            _decode(prefix_element.text, is_encoded)
            for prefix_element in page.iterfind("CommonPrefixes/Prefix")
        ]
        yield Page(versions, folders)
        truncated = (page.findtext("IsTruncated") or "").strip().lower()
        if truncated == "false":
            return
        if truncated != "true":
            raise S3ClientError("a page of the listing does not say whether it is the last")
        marker = _next_marker(page, versions, listing, is_encoded)
        if not marker or marker in earlier:
            raise S3ClientError("the listing does not advance")
        earlier.append(marker)


def _interleave(page: list[SourceVersion]) -> list[SourceVersion]:
    """Put the delete markers in their places, if the page lists them apart from the versions.

    Any other page keeps its order, because Last-Modified need not follow the order of versions.
    """
    runs = [list(run) for _, run in groupby(page, lambda version: version.is_marker)]
    order = [(version.key, not version.is_latest) for version in page]
    if len(runs) != 2 or order == sorted(order):
        return page
    return list(
        heapq.merge(
            *runs, key=lambda version: (version.key, not version.is_latest, -version.modified_ms)
        )
    )


def _next_marker(
    page: XmlElement, versions: list[SourceVersion], listing: Listing, is_encoded: bool
) -> list[tuple[str, str]]:
    # A store without ListObjectsV2 may answer it as ListObjects, and then sends no token.
    if listing is Listing.OBJECTS_V2 and (token := page.findtext("NextContinuationToken")):
        return [("continuation-token", token)]
    has_versions = listing is Listing.VERSIONS
    key = _decode(page.findtext("NextKeyMarker" if has_versions else "NextMarker"), is_encoded)
    version_id = page.findtext("NextVersionIdMarker")
    if not key and versions:
        key = versions[-1].key
        version_id = versions[-1].version_id
    if not key or not is_utf8(key):
        return []
    if not has_versions:
        return [("marker", key)]
    return [("key-marker", key), *([("version-id-marker", version_id)] if version_id else [])]


def _parse_entry(entry: XmlElement, is_encoded: bool) -> SourceVersion:
    fields = {child.tag: child.text or "" for child in entry}
    key = _decode(fields.get("Key"), is_encoded)
    is_marker = entry.tag == "DeleteMarker"
    size = "0" if is_marker else fields.get("Size", "")
    modified_ms = parse_iso_ms(fields.get("LastModified", ""))
    has_size = size.isdecimal() and len(size) < 20 and int(size) <= _NUMBER_MAX
    if not key or not has_size or modified_ms is None:
        raise S3ClientError(f"the listing's entry for {key!r} lacks a valid key, size or time")
    return SourceVersion(
        key=key,
        version_id=fields.get("VersionId") or NULL_ID,
        is_latest=fields.get("IsLatest") == "true",
        is_marker=is_marker,
        etag="" if is_marker else fields.get("ETag", "").strip('"'),
        size_bytes=int(size),
        modified_ms=max(modified_ms, 0),
        is_archived=fields.get("StorageClass") in _ARCHIVE_CLASSES,
    )


def _decode(text: str | None, is_encoded: bool) -> str:
    return unquote_plus(text or "", errors="surrogateescape") if is_encoded else text or ""


def is_utf8(key: str) -> bool:
    """Return whether the source's bytes of ``key`` were valid UTF-8."""
    return key.isascii() or key.encode(errors="replace").decode() == key
