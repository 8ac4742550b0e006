"""Tests request and response documents. Responses are read back with botocore's parser."""

from copy import replace
from typing import Any

import pytest

from sos.catalog.schema.commands import DeleteEntry
from sos.catalog.schema.model import NULL_VERSION, BucketRecord, Checksum, ChecksumAlgorithm
from sos.catalog.schema.results import (
    KeyPage,
    ListedObject,
    Rejection,
    UploadPage,
    VersionPage,
    VersionPosition,
)
from sos.s3.documents.listing import BucketPage
from sos.s3.documents.listing_xml import (
    encode_url,
    render_list_buckets,
    render_list_objects,
    render_list_objects_v2,
    render_list_versions,
)
from sos.s3.documents.multipart import render_list_uploads
from sos.s3.documents.subresources import render_subresource, states_default
from sos.s3.errors import InvalidArgument, NoSuchKey, S3Error
from sos.s3.protocol.xml import (
    DeleteRequest,
    parse_delete,
    render_copy_result,
    render_delete_result,
    render_error,
    render_location,
)
from sos.s3.routing.operations import (
    GetSubresource,
    ListBuckets,
    ListMultipartUploads,
    ListObjects,
    ListObjectsV2,
    ListObjectVersions,
)
from sos.s3.routing.operations.bucket_config import SUBRESOURCES
from sos.shared.xml_text import escape
from tests.support.s3.boto3_calls import DECLARATION
from tests.support.s3.boto3_calls import parse_response as read
from tests.support.s3.requests import find_operation, refusal

OWNER = "a" * 64
NAMESPACE = "http://s3.amazonaws.com/doc/2006-03-01/"


def order(body: bytes) -> list[str]:
    """Names of the root's children, in order."""
    from lxml import etree

    return [etree.QName(child).localname for child in etree.fromstring(body)]


# --- requests -------------------------------------------------------------------------------------
def test_delete_document() -> None:
    """Keys are XML text. The order of elements does not matter, and the namespace is optional."""
    body = (
        f'<?xml version="1.0"?><Delete xmlns="{NAMESPACE}"><Object><ETag>"e"</ETag>'
        "<Key>a%2Fb</Key></Object>"
        "<!-- c --><Quiet>true</Quiet><Object><Key> c&#13;&amp;\n</Key><VersionId>v</VersionId>"
        "</Object></Delete>"
    )
    assert parse_delete(body.encode()) == DeleteRequest(
        quiet=True,
        entries=(
            DeleteEntry(key="a%2Fb", etag="e"),
            DeleteEntry(key=" c\r&\n", version_id="v"),
        ),
    )
    plain = parse_delete("<Delete><Object><Key>é</Key></Object></Delete>".encode())
    assert plain == DeleteRequest(quiet=False, entries=(DeleteEntry(key="é"),))


OBJECT = "<Object><Key>k</Key></Object>"


@pytest.mark.parametrize(
    "body",
    [
        "",
        "<Delete>",
        "<Delete></Delete>",
        "<Delete><Quiet>true</Quiet></Delete>",
        f"<Remove>{OBJECT}</Remove>",
        "<Delete><Object><Key></Key></Object></Delete>",
        "<Delete><Object><VersionId>v</VersionId></Object></Delete>",
        "<Delete><Object><Key>a</Key><Key>b</Key></Object></Delete>",
        f"<Delete>{OBJECT * 1001}</Delete>",
        f"<!DOCTYPE Delete><Delete>{OBJECT}</Delete>",
        f'<!DOCTYPE D [<!ENTITY e "x">]><Delete>{OBJECT}</Delete>',
        f'<!DOCTYPE D SYSTEM "file:///etc/passwd"><Delete>{OBJECT}</Delete>',
        "<Delete><Object><Key>&e;</Key></Object></Delete>",
        f"<Delete>{OBJECT}</Delete><Delete/>",
        "{}",
        "<Delete><Object><Key>\x01</Key></Object></Delete>",
    ],
)
def test_bad_delete_documents(body: str) -> None:
    """Each is a 400 MalformedXML: 0 or over 1,000 objects, an empty key, a DOCTYPE, or bad XML."""
    for data in (body.encode(), body.encode("utf-16")):
        error = refusal(parse_delete, data)
        assert (error.status, error.code) == (400, "MalformedXML")


def test_a_thousand_keys_pass() -> None:
    """The limit of a DeleteObjects is inclusive."""
    assert len(parse_delete(f"<Delete>{OBJECT * 1000}</Delete>".encode()).entries) == 1000


def test_unsupported_delete_conditions_and_long_keys() -> None:
    """A delete by size or time is a 501. A key over 1,024 bytes is KeyTooLongError."""
    for name in ("Size", "LastModifiedTime"):
        body = f"<Delete><Object><Key>k</Key><{name}>1</{name}></Object></Delete>"
        assert refusal(parse_delete, body.encode()).status == 501
    body = f"<Delete><Object><Key>{'k' * 1025}</Key></Object></Delete>"
    assert refusal(parse_delete, body.encode()).code == "KeyTooLongError"


# --- text -----------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("plain/é😀", "plain/é😀"),
        ('&<>"', "&amp;&lt;&gt;&quot;"),
        ("a\rb\nc\td", "a&#13;b\nc\td"),
        ("\x00\x01\x1f", "&#x0;&#x1;&#x1f;"),
        ("\ufffe\uffff", "&#xfffe;&#xffff;"),
        ("'", "'"),
    ],
)
def test_escape(text: str, expected: str) -> None:
    """Markup, CR and the characters that XML 1.0 forbids are escaped as AWS escapes them."""
    assert escape(text) == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a/b-c_d.e*f", "a/b-c_d.e*f"),
        ("a b+c", "a+b%2Bc"),
        ("é\x01&<", "%C3%A9%01%26%3C"),
        ("100%", "100%25"),
    ],
)
def test_encode_url(text: str, expected: str) -> None:
    """UTF-8 is percent-encoded except for ``/ - _ . *``. A space becomes ``+``."""
    assert encode_url(text) == expected


# --- errors ---------------------------------------------------------------------------------------
def render(error: S3Error, resource: str = "/b/k") -> str:
    body = render_error(error, resource=resource, request_id="R", host_id="H")
    assert body.startswith(DECLARATION)
    return body.decode().partition("?>\n")[2]


def test_error_documents() -> None:
    """The order is Code, Message, the fields, Resource, RequestId and HostId.

    Resource is omitted if there is a BucketName or Key field. The document has no namespace.
    """
    assert render(InvalidArgument("n", "<v>", message="m")) == (
        "<Error><Code>InvalidArgument</Code><Message>m</Message><ArgumentName>n</ArgumentName>"
        "<ArgumentValue>&lt;v&gt;</ArgumentValue><Resource>/b/k</Resource><RequestId>R</RequestId>"
        "<HostId>H</HostId></Error>"
    )
    assert render(NoSuchKey("k\x01")) == (
        "<Error><Code>NoSuchKey</Code><Message>The specified key does not exist.</Message>"
        "<Key>k&#x1;</Key>"
        "<RequestId>R</RequestId><HostId>H</HostId></Error>"
    )


def test_error_documents_hold_any_input() -> None:
    """Bytes that are not UTF-8 in a target must not make the error itself fail."""
    assert "\ufffd" in render(InvalidArgument("n", "\udcff"), "/b/\udcff")


# --- responses ------------------------------------------------------------------------------------
def listed(*keys: str) -> list[ListedObject]:
    algorithms = list(ChecksumAlgorithm)
    return [
        ListedObject(key, number, f"{number:032x}", 1_760_000_000_999, algorithms[number % 5])
        for number, key in enumerate(keys)
    ]


PAGE = KeyPage(
    objects=listed("a", "b&\x0b", "z"), common_prefixes=["p q/"], last="z", truncated=True
)
LAST = KeyPage(objects=listed("a"), common_prefixes=[], last="a", truncated=False)


def v2(query: str) -> ListObjectsV2:
    operation = find_operation("GET", f"/buk?list-type=2&{query}")
    assert isinstance(operation, ListObjectsV2)
    return operation


def test_list_objects_v2() -> None:
    """A ListObjectsV2 page has AWS's elements in AWS's order."""
    operation = v2(
        "prefix=&delimiter=%20&start-after=s&continuation-token=t&encoding-type=url&fetch-owner="
        "true"
    )
    body = render_list_objects_v2(operation, PAGE, owner_id=OWNER, next_token="n")
    assert order(body) == [
        *("Name", "Prefix", "StartAfter", "ContinuationToken", "NextContinuationToken", "KeyCount"),
        *("MaxKeys", "Delimiter", "EncodingType", "IsTruncated"),
        *("Contents", "Contents", "Contents", "CommonPrefixes"),
    ]
    found = read("ListObjectsV2", body)
    assert found["KeyCount"] == 4
    assert (found["IsTruncated"], found["NextContinuationToken"]) == (True, "n")
    assert found["Contents"][1]["Key"] == "b%26%0B"
    assert found["CommonPrefixes"] == [{"Prefix": "p+q/"}]
    first = found["Contents"][0]
    assert first["ETag"] == '"00000000000000000000000000000000"'
    assert first["LastModified"].isoformat() == "2025-10-09T08:53:20+00:00"
    assert first["Owner"] == {"ID": OWNER}
    assert (first["Size"], first["StorageClass"]) == (0, "STANDARD")
    names = [one["ChecksumAlgorithm"] for one in found["Contents"]]
    assert names == [["CRC32"], ["CRC32C"], ["CRC64NVME"]]
    assert body.count(b"\xc3") == 0
    assert b"2025-10-09T08:53:20.000Z" in body


def test_list_objects_v2_leaves_out_what_was_not_asked() -> None:
    """Prefix is always present. The other optional elements appear only on request."""
    body = render_list_objects_v2(v2(""), LAST, owner_id=OWNER, next_token=None)
    assert order(body) == ["Name", "Prefix", "KeyCount", "MaxKeys", "IsTruncated", "Contents"]
    assert b"Owner" not in body
    assert body.startswith(
        DECLARATION + f'\n<ListBucketResult xmlns="{NAMESPACE}"><Name>buk</Name>'.encode()
    )


def test_empty_page() -> None:
    """``max-keys=0`` gives a page that has no entries and is not truncated."""
    nothing = KeyPage(objects=[], common_prefixes=[], last=None, truncated=False)
    body = render_list_objects_v2(v2("max-keys=0"), nothing, owner_id=OWNER, next_token=None)
    found = read("ListObjectsV2", body)
    assert (found["KeyCount"], found["MaxKeys"], found["IsTruncated"]) == (0, 0, False)


def test_odd_keys_in_a_plain_list() -> None:
    """Without ``encoding-type``, characters that XML forbids are written as AWS writes them."""
    body = render_list_objects_v2(v2(""), PAGE, owner_id=OWNER, next_token="n")
    assert b"<Key>b&amp;&#xb;</Key>" in body


@pytest.mark.parametrize(
    ("query", "page", "shown"),
    [("", PAGE, False), ("delimiter=/", PAGE, True), ("delimiter=/", LAST, False)],
)
def test_list_objects_v1(query: str, page: KeyPage, shown: bool) -> None:
    """Marker and Owner are always present. NextMarker needs a truncated page and a delimiter."""
    operation = find_operation("GET", f"/buk?encoding-type=url&{query}")
    assert isinstance(operation, ListObjects)
    body = render_list_objects(operation, page, owner_id=OWNER)
    found = read("ListObjects", body)
    assert found["Marker"] == ""
    assert found.get("NextMarker") == ("z" if shown else None)
    assert found["Contents"][0]["Owner"] == {"ID": OWNER}
    expected = ["Name", "Prefix", "Marker", *(["NextMarker"] if shown else []), "MaxKeys"]
    assert order(body)[: len(expected)] == expected


def test_list_versions() -> None:
    """In an unversioned bucket, each key has one version, ``null``, which is the latest."""
    operation = find_operation(
        "GET", "/buk?versions&key-marker=a&version-id-marker=null&encoding-type=url"
    )
    assert isinstance(operation, ListObjectVersions)
    page = VersionPage(
        versions=PAGE.objects,
        is_latest=[True] * len(PAGE.objects),
        common_prefixes=PAGE.common_prefixes,
        last=VersionPosition(key="z", version=NULL_VERSION),
        truncated=True,
    )
    body = render_list_versions(operation, page, owner_id=OWNER, ids=["null"] * 3, next_id="null")
    found = read("ListObjectVersions", body)
    assert [one["VersionId"] for one in found["Versions"]] == ["null"] * 3
    assert all(one["IsLatest"] for one in found["Versions"])
    assert (found["KeyMarker"], found["VersionIdMarker"]) == ("a", "null")
    assert (found["NextKeyMarker"], found["NextVersionIdMarker"]) == ("z", "null")
    assert found["CommonPrefixes"] == [{"Prefix": "p+q/"}]
    at_prefix = replace(page, last=VersionPosition(key="p/"))
    body = render_list_versions(
        operation, at_prefix, owner_id=OWNER, ids=["null"] * 3, next_id=None
    )
    found = read("ListObjectVersions", body)
    assert (found["NextKeyMarker"], found.get("NextVersionIdMarker")) == ("p/", None)


def test_list_multipart_uploads() -> None:
    """The markers are present even if they are empty."""
    operation = find_operation("GET", "/buk?uploads&prefix=p&delimiter=/&max-uploads=3")
    assert isinstance(operation, ListMultipartUploads)
    page = UploadPage(
        uploads=[], common_prefixes=[], last_key="", last_upload=None, truncated=False
    )
    body = render_list_uploads(operation, page, owner_id=OWNER, others={})
    found = read("ListMultipartUploads", body)
    assert found == {
        "Bucket": "buk",
        "KeyMarker": "",
        "UploadIdMarker": "",
        "Prefix": "p",
        "Delimiter": "/",
        "MaxUploads": 3,
        "IsTruncated": False,
    }


@pytest.mark.parametrize("shows_region", [True, False])
def test_list_buckets(shows_region: bool) -> None:
    """The region and Prefix appear only if the request had a parameter."""
    record = BucketRecord(
        name="buk", created_ms=1_760_000_000_000, object_count=0, size_bytes=0, bucket_id=1
    )
    operation = ListBuckets(
        prefix="b",
        continuation_token="",
        bucket_region=None,
        max_buckets=1,
        shows_region=shows_region,
    )
    page = BucketPage(buckets=(record,), next_token="n" if shows_region else None)
    body = render_list_buckets(operation, page, owner_id=OWNER, region="eu-x-1")
    found = read("ListBuckets", body)
    assert found["Owner"] == {"ID": OWNER}
    assert found["Buckets"][0]["Name"] == "buk"
    assert found["Buckets"][0]["BucketArn"] == "arn:aws:s3:::buk"
    assert found["Buckets"][0].get("BucketRegion") == ("eu-x-1" if shows_region else None)
    assert found.get("Prefix") == ("b" if shows_region else None)
    assert found.get("ContinuationToken") == ("n" if shows_region else None)


def test_location() -> None:
    """The element is empty for us-east-1."""
    assert read("GetBucketLocation", render_location("us-east-1")) == {}
    assert b">eu-x-1</LocationConstraint>" in render_location("eu-x-1")


def test_copy_result() -> None:
    """The result has LastModified, the ETag and the checksum."""
    checksum = Checksum(algorithm=ChecksumAlgorithm.CRC32, digest=bytes(4))
    body = render_copy_result(etag="e", modified_ms=1_760_000_000_000, checksum=checksum)
    found = read("CopyObject", body)["CopyObjectResult"]
    assert (found["ETag"], found["ChecksumCRC32"]) == ('"e"', "AAAAAA==")
    assert found["ChecksumType"] == "FULL_OBJECT"
    assert b"<ETag>&quot;e&quot;</ETag>" in body


@pytest.mark.parametrize("quiet", [True, False])
def test_delete_result(quiet: bool) -> None:
    """Entries are in request order, and ``Quiet`` leaves only the errors."""
    request = DeleteRequest(
        quiet=quiet,
        entries=(
            DeleteEntry(key="a\r"),
            DeleteEntry(key="b", etag="x"),
            DeleteEntry(key="c", version_id="v"),
            DeleteEntry(key="d", version_id="null"),
        ),
    )
    outcomes = [None, Rejection.PRECONDITION_FAILED_IF_MATCH, Rejection.NO_SUCH_VERSION, None]
    body = render_delete_result(request, outcomes, str)
    found = read("DeleteObjects", body)
    errors = [(one["Key"], one.get("VersionId"), one["Code"]) for one in found["Errors"]]
    assert errors == [("b", None, "PreconditionFailed"), ("c", "v", "NoSuchVersion")]
    deleted = [{"Key": "a\r"}, {"Key": "d", "VersionId": "null"}]
    assert found.get("Deleted") == (None if quiet else deleted)


# --- unset configurations -------------------------------------------------------------------------
UNSET_RESPONSES: dict[str, tuple[int, str]] = {  # AWS's response if the configuration is unset
    "abac": (200, "AbacStatus"),
    "accelerate": (200, "AccelerateConfiguration"),
    "analytics": (200, "ListBucketAnalyticsConfigurationResult"),
    "default-storage-class": (200, "DefaultStorageClassConfiguration"),
    "intelligent-tiering": (200, "ListBucketIntelligentTieringConfigurationsOutput"),
    "inventory": (200, "ListInventoryConfigurationsResult"),
    "lifecycle": (404, "NoSuchLifecycleConfiguration"),
    "logging": (200, "BucketLoggingStatus"),
    "metrics": (200, "ListMetricsConfigurationsResult"),
    "replication": (404, "ReplicationConfigurationNotFoundError"),
    "requestPayment": (200, "RequestPaymentConfiguration"),
}


def subresource(target: str) -> GetSubresource:
    operation = find_operation("GET", target)
    assert isinstance(operation, GetSubresource)
    return operation


@pytest.mark.parametrize("selector", sorted(SUBRESOURCES))
def test_unset_configuration_response(selector: str) -> None:
    """An unset configuration gets the same response as on AWS."""
    status, name = UNSET_RESPONSES[selector]
    operation = subresource(f"/buk?{selector}")
    if status == 200:
        body = render_subresource(operation)
        assert f'<{name} xmlns="{NAMESPACE}">'.encode() in body
    else:
        error = refusal(render_subresource, operation)
        assert (error.status, error.code, error.fields) == (404, name, (("BucketName", "buk"),))


def test_contents_of_unset_configurations() -> None:
    """An SDK can parse the fixed responses."""

    def fetch(operation: str, target: str) -> dict[str, Any]:
        return read(operation, render_subresource(subresource(target)))

    assert fetch("GetBucketRequestPayment", "/buk?requestPayment") == {"Payer": "BucketOwner"}
    assert fetch("ListBucketInventoryConfigurations", "/buk?inventory") == {"IsTruncated": False}


@pytest.mark.parametrize(
    ("selector", "document", "is_default"),
    [
        ("logging", "<BucketLoggingStatus></BucketLoggingStatus>", True),
        (
            "requestPayment",
            "<RequestPaymentConfiguration><Payer>BucketOwner</Payer></RequestPaymentConfiguration>",
            True,
        ),
        (
            "requestPayment",
            "<RequestPaymentConfiguration><Payer>Requester</Payer></RequestPaymentConfiguration>",
            False,
        ),
        (
            "accelerate",
            "<AccelerateConfiguration><Status>Suspended</Status></AccelerateConfiguration>",
            True,
        ),
        (
            "accelerate",
            "<AccelerateConfiguration><Status>Enabled</Status></AccelerateConfiguration>",
            False,
        ),
    ],
)
def test_put_of_the_default_configuration_is_recognized(
    selector: str, document: str, is_default: bool
) -> None:
    """Terraform and consoles clear a configuration with a PUT of its default value."""
    assert states_default(selector, document.encode()) is is_default


def test_logging_is_not_implemented() -> None:
    document = b"<BucketLoggingStatus><LoggingEnabled/></BucketLoggingStatus>"
    assert refusal(states_default, "logging", document).status == 501


def test_named_configuration_is_not_found() -> None:
    """A named configuration does not exist."""
    operation = subresource("/buk?inventory&id=x")
    error = refusal(render_subresource, operation)
    assert (error.status, error.code) == (404, "NoSuchConfiguration")
