"""The request and response documents of multipart uploads. Pure."""

from base64 import b64encode
from collections.abc import Mapping, Sequence
from typing import Final

from sos.base.limits import LIST_KEYS_MAX, PARTS_MAX
from sos.catalog.schema.commands import ListedPart
from sos.catalog.schema.model import AccountId, Checksum, PartRecord, Stored, UploadId, UploadRecord
from sos.catalog.schema.results import UploadPage
from sos.s3.documents.listing_xml import encoded, encoder, page_head
from sos.s3.errors import InvalidRequest
from sos.s3.protocol.checksums import COMPOSITE, FULL_OBJECT, checksum_text, parse_checksum_element
from sos.s3.protocol.xml import XmlNode, child_texts, malformed, parse_document, render_owner
from sos.s3.routing.operations import ListMultipartUploads, ListParts
from sos.shared.dates import format_iso
from sos.shared.xml_text import document, element

_ELEMENT_PREFIX: Final = "Checksum"


# --- requests -------------------------------------------------------------------------------------
def parse_complete(data: bytes) -> tuple[ListedPart, ...]:
    """Return the parts that a CompleteMultipartUpload lists.

    Raises: MalformedXML, InvalidRequest.
    """
    top = parse_document(data, "CompleteMultipartUpload")
    if len(top) > PARTS_MAX:
        raise malformed(top, f"has more than {PARTS_MAX} <Part> elements")
    return tuple(map(_parse_part, top))


def _parse_part(node: XmlNode) -> ListedPart:
    found = child_texts(node)
    checksum: Checksum | None = None
    for name, text in found.items():
        # Some SDKs write an empty element for each algorithm that the upload does not use.
        if name.startswith(_ELEMENT_PREFIX) and name != "ChecksumType" and text:
            if checksum is not None:
                raise InvalidRequest(
                    message="Expecting a single checksum for each part in the list of parts."
                )
            checksum = parse_checksum_element(name, text)
    etag = found["ETag"].strip('"')
    return ListedPart(number=int(found["PartNumber"]), etag=etag, checksum=checksum)


# --- responses ------------------------------------------------------------------------------------
def render_initiate(bucket: str, key: str, upload: UploadId) -> bytes:
    """Render an ``InitiateMultipartUploadResult``."""
    return document(
        "InitiateMultipartUploadResult",
        element("Bucket", bucket),
        element("Key", key),
        element("UploadId", upload.hex()),
    )


def render_copy_part(stored: Stored) -> bytes:
    """Render a ``CopyPartResult``."""
    return document(
        "CopyPartResult",
        element("LastModified", format_iso(stored.modified_ms // 1000)),
        element("ETag", f'"{stored.etag}"'),
        _checksum_element(stored.checksum),
    )


def render_complete(
    bucket: str, key: str, location: str, stored: Stored, *, shows_checksum: bool
) -> bytes:
    """Render a ``CompleteMultipartUploadResult``."""
    parts = int(stored.etag.rpartition("-")[2]) if stored.composite else 0
    elements = [
        element("Location", location),
        element("Bucket", bucket),
        element("Key", key),
        element("ETag", f'"{stored.etag}"'),
    ]
    if shows_checksum:
        name = f"{_ELEMENT_PREFIX}{stored.checksum.algorithm.name}"
        elements += [
            element(name, checksum_text(stored.checksum, parts)),
            element("ChecksumType", COMPOSITE if stored.composite else FULL_OBJECT),
        ]
    return document("CompleteMultipartUploadResult", *elements)


def render_list_parts(
    operation: ListParts,
    upload: UploadRecord,
    parts: Sequence[PartRecord],
    *,
    owner_id: str,
    others: Mapping[AccountId, str],
) -> bytes:
    """Render a ``ListPartsResult``.

    ``parts`` has one extra entry if the page is truncated. ``others`` is as in
    ``render_list_uploads``.
    """
    shown = parts[: operation.max_parts]
    truncated = len(parts) > len(shown) and bool(shown)
    last = shown[-1].number if shown else 0
    elements = [
        element("Bucket", operation.bucket),
        element("Key", operation.key),
        element("UploadId", operation.upload.hex()),
        _render_ownership(upload, owner_id, others),
        element("PartNumberMarker", str(operation.after)),
        # Unlike in the listings of keys, AWS sends this marker on the last page too.
        element("NextPartNumberMarker", str(last)),
        element("MaxParts", str(operation.max_parts)),
        f"<IsTruncated>{'true' if truncated else 'false'}</IsTruncated>",
        *_algorithm_elements(upload),
        *map(_part_element, shown),
    ]
    return document("ListPartsResult", *elements)


def _part_element(part: PartRecord) -> str:
    checksum = "" if part.sent is None else _checksum_element(part.sent)
    return (
        f"<Part><PartNumber>{part.number}</PartNumber>"
        f"<LastModified>{format_iso(part.modified_ms // 1000)}</LastModified>"
        f"<ETag>&quot;{part.md5.hex()}&quot;</ETag><Size>{part.size_bytes}</Size>{checksum}</Part>"
    )


def render_list_uploads(
    operation: ListMultipartUploads,
    page: UploadPage,
    *,
    owner_id: str,
    others: Mapping[AccountId, str],
) -> bytes:
    """Render a ``ListMultipartUploadsResult``.

    ``others`` holds the canonical ids of the initiators who do not own the bucket.
    """
    encode = encoder(operation.list)
    marker = operation.upload_marker
    elements = [
        element("Bucket", operation.bucket),
        encoded("KeyMarker", operation.key_marker, encode),
        element("UploadIdMarker", "" if marker is None else marker.hex()),
    ]
    # Unlike in the listings of keys, AWS sends these markers on the last page too.
    if page.last_key:
        elements.append(encoded("NextKeyMarker", page.last_key, encode))
        if page.last_upload is not None:
            elements.append(element("NextUploadIdMarker", page.last_upload.hex()))
    elements.append(encoded("Prefix", operation.list.prefix, encode))
    elements += page_head("MaxUploads", operation.list, encode, truncated=page.truncated)
    elements += [
        f"<Upload><Key>{encode(upload.key)}</Key><UploadId>{upload.upload.hex()}</UploadId>"
        f"{_render_ownership(upload, owner_id, others)}"
        f"<Initiated>{format_iso(upload.initiated_ms // 1000)}</Initiated>"
        f"{''.join(_algorithm_elements(upload))}</Upload>"
        for upload in page.uploads
    ]
    elements += [
        f"<CommonPrefixes><Prefix>{encode(prefix)}</Prefix></CommonPrefixes>"
        for prefix in page.common_prefixes
    ]
    return document("ListMultipartUploadsResult", *elements)


def _render_ownership(upload: UploadRecord, owner_id: str, others: Mapping[AccountId, str]) -> str:
    """Render the initiator of an upload, and the owner and storage class of its future object."""
    initiator_id = others.get(upload.initiator, owner_id)
    owner = render_owner(initiator_id if upload.acl else owner_id)
    storage_class = element("StorageClass", upload.headers.storage_class)
    return f"<Initiator><ID>{initiator_id}</ID></Initiator>{owner}{storage_class}"


def _algorithm_elements(upload: UploadRecord) -> list[str]:
    if upload.algorithm is None:
        return []
    return [
        element("ChecksumAlgorithm", upload.algorithm.name),
        element("ChecksumType", COMPOSITE if upload.composite else FULL_OBJECT),
    ]


def _checksum_element(checksum: Checksum) -> str:
    text = b64encode(checksum.digest).decode()
    return element(f"{_ELEMENT_PREFIX}{checksum.algorithm.name}", text)


assert LIST_KEYS_MAX <= PARTS_MAX  # LIST_KEYS_MAX is also the page size of ListParts
