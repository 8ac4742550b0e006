"""Renders the result documents of listings, with one string join for each page. Pure.

Rendering runs on the event loop, so a page of 1,000 keys must take only about a millisecond.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final
from urllib.parse import quote, quote_plus, urlencode

from sos.catalog.schema.fields import Tags
from sos.catalog.schema.model import AccountId, ChecksumAlgorithm
from sos.catalog.schema.results import KeyPage, ListedObject, VersionPage
from sos.s3.documents.listing import BucketPage, ListParameters
from sos.s3.protocol.checksums import COMPOSITE, FULL_OBJECT
from sos.s3.protocol.xml import bucket_arn, render_owner
from sos.s3.routing.operations import ListBuckets, ListObjects, ListObjectsV2, ListObjectVersions
from sos.shared.dates import format_iso
from sos.shared.xml_text import document, element, escape, find_special

_NEEDS_URL_ENCODING: Final = re.compile(r"[^A-Za-z0-9/\-_.*~]")
_ELEMENT_NAME: Final = re.compile(r"[A-Za-z][A-Za-z0-9._-]*")
_NOT_IN_XML: Final = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")
_CHECKSUM: Final = {
    (algorithm, composite): f"<ChecksumAlgorithm>{algorithm.name}</ChecksumAlgorithm>"
    f"<ChecksumType>{COMPOSITE if composite else FULL_OBJECT}</ChecksumType>"
    for algorithm in ChecksumAlgorithm
    for composite in (False, True)
}
# Maps the account of each object owner other than the bucket owner to its canonical id.
OtherOwners = Mapping[AccountId, str]
NO_OTHER_OWNERS: Final[OtherOwners] = {}


def encode_url(text: str) -> str:
    """Percent-encode a key for ``encoding-type=url``, with a space as ``+``.

    The result needs no XML escaping.
    """
    return quote_plus(text, safe="/-_.*~") if _NEEDS_URL_ENCODING.search(text) else text


def encoder(parameters: ListParameters) -> Callable[[str], str]:
    """Return the function that encodes the keys of this listing."""
    return encode_url if parameters.encodes_url else escape


def encoded(name: str, text: str, encode: Callable[[str], str]) -> str:
    """Render an element whose text is a key or a part of one."""
    return f"<{name}>{encode(text)}</{name}>"


def render_list_objects_v2(
    operation: ListObjectsV2,
    page: KeyPage,
    *,
    owner_id: str,
    next_token: str | None,
    others: OtherOwners = NO_OTHER_OWNERS,
    metadata: Sequence[str] = (),
) -> bytes:
    """Render the result of a ListObjectsV2.

    ``next_token`` is set if the page is truncated. ``metadata`` has more XML for each object.
    """
    encode = encoder(operation.list)
    parts = [
        element("Name", operation.bucket),
        encoded("Prefix", operation.list.prefix, encode),
    ]
    if operation.start_after is not None:
        parts.append(encoded("StartAfter", operation.start_after, encode))
    if operation.continuation_token is not None:
        parts.append(element("ContinuationToken", operation.continuation_token))
    if next_token is not None:
        parts.append(element("NextContinuationToken", next_token))
    parts.append(f"<KeyCount>{len(page.objects) + len(page.common_prefixes)}</KeyCount>")
    parts += page_head("MaxKeys", operation.list, encode, truncated=page.truncated)
    owner = render_owner(owner_id) if operation.fetch_owner else ""
    _append_objects(parts, page, operation.list, owner)
    if owner and others:
        _set_other_owners(parts, page.objects, owner, others)
    _insert_metadata(parts, metadata)
    _append_prefixes(parts, page.common_prefixes, encode)
    return document("ListBucketResult", *parts)


def render_list_objects(
    operation: ListObjects, page: KeyPage, *, owner_id: str, others: OtherOwners = NO_OTHER_OWNERS
) -> bytes:
    """Render the result of a ListObjects.

    AWS sends ``NextMarker`` only with a delimiter (S3 API, ListObjects).
    """
    encode = encoder(operation.list)
    parts = [
        element("Name", operation.bucket),
        encoded("Prefix", operation.list.prefix, encode),
        encoded("Marker", operation.marker, encode),
    ]
    if page.truncated and operation.list.delimiter:
        assert page.last is not None, "a truncated page has a last entry"
        parts.append(encoded("NextMarker", page.last, encode))
    parts += page_head("MaxKeys", operation.list, encode, truncated=page.truncated)
    owner = render_owner(owner_id)
    _append_objects(parts, page, operation.list, owner)
    if others:
        _set_other_owners(parts, page.objects, owner, others)
    _append_prefixes(parts, page.common_prefixes, encode)
    return document("ListBucketResult", *parts)


def render_list_versions(
    operation: ListObjectVersions,
    page: VersionPage,
    *,
    owner_id: str,
    ids: Sequence[str],
    next_id: str | None,
    others: OtherOwners = NO_OTHER_OWNERS,
    metadata: Sequence[str] = (),
) -> bytes:
    """Render a ``ListVersionsResult``.

    ``ids`` are the version ids of the page's entries. ``next_id`` is the version id marker of the
    next page. ``metadata`` has more XML for each entry.
    """
    encode = encoder(operation.list)
    parts = [
        element("Name", operation.bucket),
        encoded("Prefix", operation.list.prefix, encode),
        encoded("KeyMarker", operation.key_marker, encode),
        element("VersionIdMarker", operation.version_id_marker),
    ]
    if page.truncated:
        assert page.last is not None, "a truncated page has a last entry"
        parts.append(encoded("NextKeyMarker", page.last.key, encode))
        if next_id is not None:
            parts.append(element("NextVersionIdMarker", next_id))
    parts += page_head("MaxKeys", operation.list, encode, truncated=page.truncated)
    owner = render_owner(owner_id)
    _append_versions(parts, page, encode, owner, ids)
    if others:
        _set_other_owners(parts, page.versions, owner, others)
    _insert_metadata(parts, metadata)
    _append_prefixes(parts, page.common_prefixes, encode)
    return document("ListVersionsResult", *parts)


def _append_versions(
    parts: list[str],
    page: VersionPage,
    encode: Callable[[str], str],
    owner: str,
    ids: Sequence[str],
) -> None:
    """Append one element for each version, with the optimizations of ``_append_objects``."""
    tail = f"</Size>{owner}<StorageClass>"
    previous: ChecksumAlgorithm | None = None
    previous_composite = False
    between = ""
    needs_encoding = find_special if encode is escape else _NEEDS_URL_ENCODING.search
    if not needs_encoding("".join([entry[0] for entry in page.versions])):
        encode = str
    for entry, is_latest, version_id in zip(page.versions, page.is_latest, ids, strict=True):
        key, size_bytes, etag, modified_ms, algorithm, composite, is_marker, _, _, _, _, label = (
            entry
        )
        head = (
            f"<Key>{encode(key)}</Key><VersionId>{version_id}</VersionId>"
            f"<IsLatest>{'true' if is_latest else 'false'}</IsLatest>"
            f"<LastModified>{format_iso(modified_ms // 1000)}</LastModified>"
        )
        if is_marker:
            parts.append(f"<DeleteMarker>{head}{owner}</DeleteMarker>")
            continue
        if algorithm is not previous or composite is not previous_composite:
            previous = algorithm
            previous_composite = composite
            between = f"&quot;</ETag>{_CHECKSUM[algorithm, composite]}<Size>"
        parts.append(
            f"<Version>{head}<ETag>&quot;{etag}{between}{size_bytes}"
            f"{tail}{label}</StorageClass></Version>"
        )


def page_head(
    size_name: str,
    parameters: ListParameters,
    encode: Callable[[str], str],
    *,
    truncated: bool,
) -> list[str]:
    """Render the elements between the position and the entries."""
    parts = [f"<{size_name}>{parameters.max_keys}</{size_name}>"]
    if parameters.delimiter:
        parts.append(encoded("Delimiter", parameters.delimiter, encode))
    if parameters.encodes_url:
        parts.append("<EncodingType>url</EncodingType>")
    parts.append(f"<IsTruncated>{'true' if truncated else 'false'}</IsTruncated>")
    return parts


def _append_objects(
    parts: list[str],
    page: KeyPage,
    parameters: ListParameters,
    owner: str,
) -> None:
    """Append one element for each key.

    This loop is hot, so one search covers the whole page for characters that need encoding, and
    formatted dates are cached.
    """
    needs_encoding = _NEEDS_URL_ENCODING.search if parameters.encodes_url else find_special
    encode = (
        encoder(parameters)
        if needs_encoding("".join([entry[0] for entry in page.objects]))
        else None
    )
    tail = f"</Size>{owner}<StorageClass>"
    previous: ChecksumAlgorithm | None = None
    previous_composite = False
    between = ""
    append = parts.append
    for entry in page.objects:
        key, size_bytes, etag, modified_ms, algorithm, composite, _, _, _, _, _, label = entry
        if encode is not None:
            key = encode(key)
        # Reuse the last lookup: hashing an enum member costs more than the rest of the entry.
        if algorithm is not previous or composite is not previous_composite:
            previous = algorithm
            previous_composite = composite
            between = f"&quot;</ETag>{_CHECKSUM[algorithm, composite]}<Size>"
        append(
            f"<Contents><Key>{key}</Key>"
            f"<LastModified>{format_iso(modified_ms // 1000)}</LastModified>"
            f"<ETag>&quot;{etag}"
            f"{between}{size_bytes}{tail}{label}</StorageClass></Contents>"
        )


def _set_other_owners(
    parts: list[str], entries: Sequence[ListedObject], owner: str, others: OtherOwners
) -> None:
    """Correct the owner in the last ``parts``, which correspond to ``entries``.

    Few buckets have several owners, so this pass is kept out of the hot loops.
    """
    for at, entry in enumerate(entries, len(parts) - len(entries)):
        if entry.owner in others:
            parts[at] = parts[at].replace(owner, render_owner(others[entry.owner]))


def _insert_metadata(parts: list[str], metadata: Sequence[str]) -> None:
    """Insert ``metadata`` before the closing tags of the last ``parts``, which are the entries."""
    for at, elements in enumerate(metadata, len(parts) - len(metadata)):
        entry, opening, closing = parts[at].rpartition("</")
        parts[at] = f"{entry}{elements}{opening}{closing}"


def render_user_metadata(metadata: Mapping[str, str]) -> str:
    """Render MinIO's ``UserMetadata``, in which each header's name is that of an element.

    A name that XML forbids is left out, because it would make the whole page unreadable.
    """
    elements = [
        element(name, _NOT_IN_XML.sub("\N{REPLACEMENT CHARACTER}", text))
        for name, text in metadata.items()
        if _ELEMENT_NAME.fullmatch(name)
    ]
    return f"<UserMetadata>{''.join(elements)}</UserMetadata>"


def render_user_tags(tags: Tags) -> str:
    """Render MinIO's ``UserTags``, whose text has the form of ``x-amz-tagging``."""
    return element("UserTags", urlencode(tags, quote_via=quote))


def _append_prefixes(parts: list[str], prefixes: list[str], encode: Callable[[str], str]) -> None:
    parts += [
        f"<CommonPrefixes><Prefix>{encode(prefix)}</Prefix></CommonPrefixes>" for prefix in prefixes
    ]


def render_list_buckets(
    operation: ListBuckets, page: BucketPage, *, owner_id: str, region: str
) -> bytes:
    """Render a ``ListAllMyBucketsResult`` document."""
    shown_region = element("BucketRegion", region) if operation.shows_region else ""
    parts = [render_owner(owner_id), "<Buckets>"]
    for bucket in page.buckets:
        name = escape(bucket.name)
        created = format_iso(bucket.created_ms // 1000)
        parts.append(
            f"<Bucket><Name>{name}</Name><CreationDate>{created}</CreationDate>{shown_region}"
            f"<BucketArn>{bucket_arn(name)}</BucketArn></Bucket>"
        )
    parts.append("</Buckets>")
    if page.next_token is not None:
        parts.append(element("ContinuationToken", page.next_token))
    if operation.shows_region:
        parts.append(element("Prefix", operation.prefix))
    return document("ListAllMyBucketsResult", *parts)
