"""The schema of every XML document that a request can carry. Pure.

``xml.parse_document`` checks each document against its schema, so a parser sees only the elements
that are declared here, with canonical values. Sibling elements may come in any order. The parsers
check numeric ranges, and rules that relate several elements.

Source: the request syntax of each operation in the S3 API reference.
"""

import re
from collections.abc import Callable, Mapping
from copy import replace
from functools import cached_property
from typing import Final

from msgspec import Struct

from sos.catalog.schema.model import ChecksumAlgorithm
from sos.shared.dates import parse_iso_ms


class Element(Struct, frozen=True, kw_only=True, dict=True):
    """What an element may contain, and how often it may occur in its parent.

    An element has either ``children`` or text. ``read`` takes the text without surrounding
    whitespace and returns its canonical form, or None if the text is not ``expected``. Without
    ``read``, any text is valid and whitespace is part of the value.
    """

    children: Mapping[str, Element] | None = None
    read: Callable[[str], str | None] | None = None
    expected: str = ""
    is_required: bool = False
    is_repeatable: bool = False
    aliases: tuple[str, ...] = ()  # other names under which released SDKs send the element
    missing_feature: str = ""  # AWS defines the element and SOS does not implement it
    off_value: str | None = None  # the text that does not ask for the missing feature
    is_minio_extension: bool = False  # only MinIO defines the element

    @cached_property
    def required_children(self) -> frozenset[str]:
        return frozenset(name for name, child in (self.children or {}).items() if child.is_required)


def _group(**children: Element) -> Element:
    return Element(children=children)


def _required(element: Element) -> Element:
    return replace(element, is_required=True)


def _many(element: Element) -> Element:
    return replace(element, is_repeatable=True)


def _also_named(alias: str, element: Element) -> Element:
    return replace(element, aliases=(alias,))


def _not_implemented(feature: str) -> Element:
    return Element(missing_feature=feature)


def _one_of(*values: str) -> Element:
    return Element(read={value: value for value in values}.get, expected=" or ".join(values))


def _matching(pattern: str, expected: str) -> Element:
    matches = re.compile(pattern).fullmatch
    return Element(read=lambda text: text if matches(text) else None, expected=expected)


def _read_boolean(text: str) -> str | None:
    return {"true": "true", "1": "true", "false": "false", "0": "false"}.get(text.lower())


def _read_date(text: str) -> str | None:
    time_ms = parse_iso_ms(text)
    return None if time_ms is None or time_ms < 0 else text


_TEXT: Final = Element()
_TOKEN: Final = Element(read=str)  # any text, without surrounding whitespace
_BOOLEAN: Final = Element(read=_read_boolean, expected="true or false")
_INTEGER: Final = _matching("-?[0-9]+", "a whole number")
_COUNT: Final = _matching("[0-9]{1,9}", "a number from 0 to 999999999")
_DATE: Final = Element(read=_read_date, expected="an ISO 8601 date, such as 2030-01-31T00:00:00Z")
# Clients copy these from a response into a request. They ask for nothing, and SOS ignores them.
_READ_ONLY: Final = Element()
_MINIO_EXTENSION: Final = Element(is_minio_extension=True)
_MINIO_FLAG: Final = Element(
    read=lambda text: "false" if _read_boolean(text) == "false" else None,
    expected="false, because it is a MinIO extension that SOS does not implement",
)

_TAGS: Final = _group(Tag=_many(_group(Key=_required(_TEXT), Value=_required(_TEXT))))
_LOCK_MODE: Final = _one_of("GOVERNANCE", "COMPLIANCE")
_EVENT_HOLD: Final = _not_implemented("Event holds")
_TRANSITION: Final = _not_implemented("Transitions to other storage classes")
_CONDITIONAL_DELETE: Final = _not_implemented("Conditional deletes by size or time")
_DIRECTORY_BUCKET: Final = _not_implemented("Directory buckets")

_PART: Final = _group(
    PartNumber=_required(_COUNT),
    ETag=_required(_TOKEN),
    **{f"Checksum{algorithm.name}": _TOKEN for algorithm in ChecksumAlgorithm},
    ChecksumType=_READ_ONLY,
    LastModified=_READ_ONLY,
    Size=_READ_ONLY,
)
_OBJECT_TO_DELETE: Final = _group(
    Key=_required(_TEXT),
    VersionId=_TOKEN,
    ETag=_TOKEN,
    LastModifiedTime=_CONDITIONAL_DELETE,
    Size=_CONDITIONAL_DELETE,
)
_SIZE: Final = _matching("[0-9]{1,18}", "a number of bytes")
# Programs that were written for MinIO send the entries of a listing back, with their sizes.
MINIO_DELETE: Final = _group(
    Object=_required(_many(_group(**{**(_OBJECT_TO_DELETE.children or {}), "Size": _SIZE}))),
    Quiet=_BOOLEAN,
)
_GRANT: Final = _group(
    Grantee=_required(_group(ID=_TOKEN, URI=_TOKEN, EmailAddress=_TOKEN, DisplayName=_READ_ONLY)),
    Permission=_required(_one_of("FULL_CONTROL", "READ", "READ_ACP", "WRITE", "WRITE_ACP")),
)
_CORS_RULE: Final = _group(
    ID=_TOKEN,
    AllowedOrigin=_required(_many(_TOKEN)),
    AllowedMethod=_required(_many(_TOKEN)),
    AllowedHeader=_many(_TOKEN),
    ExposeHeader=_many(_TOKEN),
    MaxAgeSeconds=_COUNT,
)
_FILTER_TAG: Final = _group(Key=_required(_TEXT), Value=_TEXT)  # minio-go omits an empty Value
_FILTER_CONDITIONS: Final = {
    "Prefix": _TEXT,
    "ObjectSizeGreaterThan": _INTEGER,
    "ObjectSizeLessThan": _INTEGER,
}
_LIFECYCLE_RULE: Final = _group(
    ID=_TEXT,
    Status=_required(_one_of("Enabled", "Disabled")),
    Prefix=_TEXT,
    Filter=_group(
        **_FILTER_CONDITIONS,
        Tag=_FILTER_TAG,
        And=_group(**_FILTER_CONDITIONS, Tag=_many(_FILTER_TAG)),
    ),
    Expiration=_group(
        Days=_INTEGER,
        Date=_DATE,
        ExpiredObjectDeleteMarker=_BOOLEAN,
        ExpiredObjectAllVersions=_MINIO_FLAG,
    ),
    NoncurrentVersionExpiration=_group(NoncurrentDays=_INTEGER, NewerNoncurrentVersions=_INTEGER),
    AbortIncompleteMultipartUpload=_group(DaysAfterInitiation=_required(_INTEGER)),
    Transition=_TRANSITION,
    NoncurrentVersionTransition=_TRANSITION,
    AllVersionsExpiration=_MINIO_EXTENSION,
    DelMarkerExpiration=_MINIO_EXTENSION,
    Compression=_MINIO_EXTENSION,
    NoncurrentVersionCompression=_MINIO_EXTENSION,
)
_DEFAULT_RETENTION: Final = _group(
    Mode=_required(_LOCK_MODE), Days=_INTEGER, Years=_INTEGER, DefaultEventHold=_EVENT_HOLD
)
_ENCRYPTION_RULE: Final = _group(
    ApplyServerSideEncryptionByDefault=_group(
        SSEAlgorithm=_required(
            _one_of("AES256", "aws:kms", "aws:kms:dsse", "aws:fsx", "aws:backup")
        ),
        KMSMasterKeyID=_TOKEN,
    ),
    BucketKeyEnabled=_BOOLEAN,
    BlockedEncryptionTypes=_group(EncryptionType=_many(_one_of("NONE", "SSE-C"))),
)
_NOTIFICATION_RULE: Final = {
    "Id": _TOKEN,
    "Event": _required(_many(_TOKEN)),
    "Filter": _group(S3Key=_group(FilterRule=_many(_group(Name=_required(_TOKEN), Value=_TEXT)))),
}
_ROUTING_RULE: Final = _group(
    Condition=_group(KeyPrefixEquals=_TEXT, HttpErrorCodeReturnedEquals=_COUNT),
    Redirect=_required(
        _group(
            HostName=_TOKEN,
            Protocol=_TOKEN,
            HttpRedirectCode=_COUNT,
            ReplaceKeyWith=_TEXT,
            ReplaceKeyPrefixWith=_TEXT,
        )
    ),
)

# By the name of the root element. Early releases of the AWS SDK for JavaScript v3 name the root
# after its shape in the API model; those names are the aliases.
SCHEMAS: Final[Mapping[str, Element]] = {
    "AbacStatus": _group(Status=_required(_one_of("Enabled", "Disabled"))),
    "AccelerateConfiguration": _group(Status=_one_of("Enabled", "Suspended")),
    "AccessControlPolicy": _group(
        Owner=_required(_group(ID=_required(_TOKEN), DisplayName=_READ_ONLY)),
        AccessControlList=_required(_group(Grant=_many(_GRANT))),
    ),
    "BucketLoggingStatus": _group(LoggingEnabled=_not_implemented("Server access logs")),
    "CompleteMultipartUpload": _also_named(
        "CompletedMultipartUpload", _group(Part=_required(_many(_PART)))
    ),
    "CORSConfiguration": _group(CORSRule=_required(_many(_CORS_RULE))),
    "CreateBucketConfiguration": _group(
        LocationConstraint=_TOKEN, Tags=_TAGS, Location=_DIRECTORY_BUCKET, Bucket=_DIRECTORY_BUCKET
    ),
    "DefaultStorageClassConfiguration": _group(
        DefaultStorageClass=_required(_one_of("STANDARD", "INTELLIGENT_TIERING"))
    ),
    "Delete": _group(Object=_required(_many(_OBJECT_TO_DELETE)), Quiet=_BOOLEAN),
    "LegalHold": _also_named("ObjectLockLegalHold", _group(Status=_required(_one_of("ON", "OFF")))),
    "LifecycleConfiguration": _also_named(
        "BucketLifecycleConfiguration",
        _group(Rule=_required(_many(_LIFECYCLE_RULE)), ExpiryUpdatedAt=_READ_ONLY),
    ),
    "NotificationConfiguration": _group(
        TopicConfiguration=_many(_group(**_NOTIFICATION_RULE, Topic=_required(_TOKEN))),
        QueueConfiguration=_many(_group(**_NOTIFICATION_RULE, Queue=_required(_TOKEN))),
        CloudFunctionConfiguration=_many(
            _group(
                **_NOTIFICATION_RULE,
                CloudFunction=_required(_TOKEN),
                InvocationRole=_not_implemented("Invocation roles"),
            )
        ),
        EventBridgeConfiguration=_not_implemented("Notifications to EventBridge"),
    ),
    "ObjectLockConfiguration": _group(
        ObjectLockEnabled=_required(_one_of("Enabled")),
        Rule=_group(DefaultRetention=_required(_DEFAULT_RETENTION)),
    ),
    "LeadingSlashConfiguration": _group(Mode=_required(_one_of("Drop"))),
    "OwnershipControls": _group(
        Rule=_required(
            _group(
                ObjectOwnership=_required(
                    _one_of("BucketOwnerEnforced", "BucketOwnerPreferred", "ObjectWriter")
                )
            )
        )
    ),
    "PublicAccessBlockConfiguration": _group(
        BlockPublicAcls=_BOOLEAN,
        IgnorePublicAcls=_BOOLEAN,
        BlockPublicPolicy=_BOOLEAN,
        RestrictPublicBuckets=_BOOLEAN,
    ),
    "RequestPaymentConfiguration": _group(Payer=_required(_one_of("BucketOwner", "Requester"))),
    "Retention": _also_named(
        "ObjectLockRetention",
        _group(
            Mode=_LOCK_MODE,
            RetainUntilDate=_DATE,
            EventHold=replace(_EVENT_HOLD, off_value="OFF"),
            EventHoldDuration=_EVENT_HOLD,
        ),
    ),
    "ServerSideEncryptionConfiguration": _group(Rule=_required(_ENCRYPTION_RULE)),
    "Tagging": _group(TagSet=_required(_TAGS)),
    "TagResourceRequest": _group(Tags=_required(_TAGS)),
    "VersioningConfiguration": _group(
        Status=_required(_one_of("Enabled", "Suspended")),
        MfaDelete=_also_named("MFADelete", _one_of("Enabled", "Disabled")),  # minio-py
        ExcludeFolders=_MINIO_FLAG,
        ExcludedPrefixes=_MINIO_EXTENSION,
        PurgeOnDelete=_MINIO_EXTENSION,
    ),
    "WebsiteConfiguration": _group(
        IndexDocument=_group(Suffix=_required(_TEXT)),
        ErrorDocument=_group(Key=_required(_TEXT)),
        RedirectAllRequestsTo=_group(HostName=_required(_TOKEN), Protocol=_TOKEN),
        RoutingRules=_group(RoutingRule=_many(_ROUTING_RULE)),
        FallbackDocument=_group(Key=_TEXT),
        Snapshot=_TOKEN,
        SnapshotMissing=_BOOLEAN,
    ),
}
