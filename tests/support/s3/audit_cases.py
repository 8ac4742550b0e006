"""A request for each S3 operation that can change something, and what its log line must say.

Each runs in a new bucket with object lock, the object ``old``, the snapshot ``before`` and an
upload of ``new`` with one part. ``$bucket``, ``$version``, ``$upload``, ``$task`` and ``$account``
are filled in.
"""

import hashlib
import json
from typing import NamedTuple

from tests.support.s3.transactions import put

HIDDEN = "never-in-the-log"


class Case(NamedTuple):
    action: str
    request: str  # The method, and the target below the bucket.
    arguments: dict = {}  # noqa: RUF012
    headers: dict = {}  # noqa: RUF012
    body: str = ""
    from_body: dict = {}  # noqa: RUF012 - the arguments that a refusal need not name
    error_code: str = ""  # of the authorized request


def xml(path, content=""):
    for name in reversed(path.split("/")):
        content = f"<{name}>{content}</{name}>"
    return content


def setting(action, selector, body, **arguments):
    digest = (
        {} if "$" in body else {"document": f"sha256:{hashlib.sha256(body.encode()).hexdigest()}"}
    )
    return Case(action, f"PUT ?{selector}", body=body, from_body=digest | arguments)


_VERSION = {"version_id": "$version"}
_UPLOAD = {"upload_id": "$upload"}
_PART = "PUT /new?uploadId=$upload&partNumber=2"
_COPY = {"x-amz-copy-source": "$bucket/old?versionId=$version"}
_SOURCE = {"source_bucket": "$bucket", "source_key": "old", "source_version_id": "$version"}
_PUBLIC = {"x-amz-acl": "public-read"}
_TAGS = xml("Tagging/TagSet/Tag", xml("Key", "k") + xml("Value", HIDDEN))
_STATEMENT = {
    "Effect": "Allow",
    "Principal": "*",
    "Action": "s3:GetObject",
    "Resource": "arn:aws:s3:::$bucket/*",
    "Condition": {"StringEquals": {"aws:Referer": HIDDEN}},
}
_CONTROL = {"x-amz-account-id": "$account"}
_BEFORE = {"snapshot": "before"}

CASES = [
    Case(
        "PutObject", "PUT /new", {"acl": "public-read"}, _PUBLIC | {"x-amz-meta-a": HIDDEN}, HIDDEN
    ),
    Case(
        "PostObject",
        "POST ",
        {"acl": "public-read"},
        {"content-type": "multipart/form-data; boundary=b"},
    ),
    Case("CopyObject", "PUT /new", _SOURCE, _COPY),
    Case(
        "DeleteObject",
        "DELETE /old?versionId=$version",
        _VERSION | {"bypass_governance": True},
        {"x-amz-bypass-governance-retention": "true"},
    ),
    Case("DeleteObjects", "POST ?delete", body=xml("Delete/Object/Key", "old")),
    Case("Transaction", "POST ?sos-transaction", body=json.dumps({"operations": [put("new")]})),
    Case(
        "RenameObject",
        "PUT /new?renameObject",
        {"source_key": "old"},
        {"x-amz-rename-source": "old"},
    ),
    Case("PutObjectTagging", "PUT /old?tagging&versionId=$version", _VERSION, body=_TAGS),
    Case("DeleteObjectTagging", "DELETE /old?tagging&versionId=$version", _VERSION),
    Case("PutObjectAcl", "PUT /old?acl", {"acl": "public-read"}, _PUBLIC),
    Case(
        "PutObjectLegalHold",
        "PUT /old?legal-hold",
        body=xml("LegalHold/Status", "OFF"),
        from_body={"legal_hold": False},
    ),
    Case(
        "PutObjectRetention",
        "PUT /old?retention",
        body=xml(
            "Retention", xml("Mode", "GOVERNANCE") + xml("RetainUntilDate", "2100-01-01T00:00:00Z")
        ),
        from_body={"lock_mode": "GOVERNANCE", "retain_until_ms": 4_102_444_800_000},
    ),
    Case("CreateMultipartUpload", "POST /new?uploads", {"acl": "public-read"}, _PUBLIC),
    Case("UploadPart", _PART, _UPLOAD | {"part_number": 2}, body=HIDDEN),
    Case("UploadPartCopy", _PART, _UPLOAD | _SOURCE | {"part_number": 2}, _COPY),
    Case(
        "CompleteMultipartUpload",
        "POST /new?uploadId=$upload",
        _UPLOAD,
        body=xml(
            "CompleteMultipartUpload/Part",
            xml("PartNumber", 1) + xml("ETag", hashlib.md5(b"").hexdigest()),
        ),
    ),
    Case("AbortMultipartUpload", "DELETE /new?uploadId=$upload", _UPLOAD),
    Case(
        "CreateBucket", "PUT -new", {"has_lock": True}, {"x-amz-bucket-object-lock-enabled": "true"}
    ),
    Case("DeleteBucket", "DELETE -empty"),
    Case("PutBucketAcl", "PUT ?acl", {"acl": "public-read"}, _PUBLIC),
    Case(
        "PutBucketVersioning",
        "PUT ?versioning",
        body=xml("VersioningConfiguration/Status", "Enabled"),
        from_body={"versioning": "Enabled"},
    ),
    setting("PutBucketTagging", "tagging", _TAGS),
    setting(
        "PutBucketCors",
        "cors",
        xml("CORSConfiguration/CORSRule", xml("AllowedMethod", "GET") + xml("AllowedOrigin", "*")),
    ),
    setting(
        "PutBucketLifecycleConfiguration",
        "lifecycle",
        xml(
            "LifecycleConfiguration/Rule",
            xml("Filter") + xml("Status", "Enabled") + xml("Expiration/Days", 9),
        ),
    ),
    setting("PutBucketPolicy", "policy", json.dumps({"Statement": [_STATEMENT]}), is_public=True),
    setting(
        "PutBucketOwnershipControls",
        "ownershipControls",
        xml("OwnershipControls/Rule/ObjectOwnership", "ObjectWriter"),
    ),
    setting(
        "PutPublicAccessBlock",
        "publicAccessBlock",
        xml("PublicAccessBlockConfiguration/BlockPublicAcls", "true"),
    ),
    setting(
        "PutObjectLockConfiguration",
        "object-lock",
        xml("ObjectLockConfiguration/ObjectLockEnabled", "Enabled"),
    ),
    setting(
        "PutBucketEncryption",
        "encryption",
        xml(
            "ServerSideEncryptionConfiguration/Rule",
            xml("ApplyServerSideEncryptionByDefault/SSEAlgorithm", "AES256"),
        ),
    ),
    setting("PutBucketNotificationConfiguration", "notification", xml("NotificationConfiguration")),
    setting(
        "PutBucketWebsite",
        "website",
        xml("WebsiteConfiguration", xml("IndexDocument/Suffix", "old") + xml("Snapshot", "before")),
        snapshot="before",
    ),
    setting(
        "PutBucketLeadingSlash", "sos-leading-slash", xml("LeadingSlashConfiguration/Mode", "Drop")
    ),
    Case(
        "PutBucketAccelerateConfiguration",
        "PUT ?accelerate",
        body=xml("AccelerateConfiguration/Status", "Suspended"),
    ),
    Case("PutBucketLogging", "PUT ?logging", body=xml("BucketLoggingStatus")),
    Case(
        "PutBucketRequestPayment",
        "PUT ?requestPayment",
        body=xml("RequestPaymentConfiguration/Payer", "BucketOwner"),
    ),
    Case("PutBucketAbac", "PUT ?abac", body=xml("AbacStatus/Status", "Disabled")),
    Case(
        "PutBucketDefaultStorageClass",
        "PUT ?default-storage-class",
        body=xml("DefaultStorageClassConfiguration/DefaultStorageClass", "STANDARD"),
    ),
    Case(
        "TagResource",
        "POST ",
        headers=_CONTROL,
        body=xml("TagResourceRequest/Tags/Tag", xml("Key", "k") + xml("Value", HIDDEN)),
    ),
    Case("UntagResource", "DELETE ?tagKeys=k", headers=_CONTROL),
    Case("DeleteBucketTagging", "DELETE ?tagging"),
    Case("DeleteBucketCors", "DELETE ?cors"),
    Case("DeleteBucketLifecycle", "DELETE ?lifecycle"),
    Case("DeleteBucketPolicy", "DELETE ?policy"),
    Case("DeleteBucketOwnershipControls", "DELETE ?ownershipControls"),
    Case("DeletePublicAccessBlock", "DELETE ?publicAccessBlock"),
    Case("DeleteBucketEncryption", "DELETE ?encryption"),
    Case("DeleteBucketNotificationConfiguration", "DELETE ?notification"),
    Case("DeleteBucketWebsite", "DELETE ?website"),
    Case("DeleteBucketLeadingSlash", "DELETE ?sos-leading-slash"),
    Case("DeleteBucketAccelerateConfiguration", "DELETE ?accelerate"),
    Case("DeleteBucketAnalyticsConfiguration", "DELETE ?analytics"),
    Case("DeleteBucketIntelligentTieringConfiguration", "DELETE ?intelligent-tiering"),
    Case("DeleteBucketInventoryConfiguration", "DELETE ?inventory"),
    Case("DeleteBucketLogging", "DELETE ?logging"),
    Case("DeleteBucketMetricsConfiguration", "DELETE ?metrics"),
    Case("DeleteBucketReplication", "DELETE ?replication"),
    Case("DeleteBucketRequestPayment", "DELETE ?requestPayment"),
    Case("CreateSnapshot", "PUT ?sos-snapshots&name=after", {"snapshot": "after"}),
    Case(
        "CreateSnapshot", "PUT ", {"snapshot": "after"}, {"x-tigris-snapshot": "true; name=after"}
    ),
    Case("DeleteSnapshot", "DELETE ?sos-snapshots&name=before", _BEFORE),
    Case("DeleteSnapshot", "DELETE ", _BEFORE, {"x-tigris-snapshot-version": "before"}),
    Case(
        "RollbackBucket", "POST ?sos-rollback&snapshot=before&prefix=o", _BEFORE | {"prefix": "o"}
    ),
    Case(
        "ForkBucket",
        "POST ?sos-fork&target=$bucket-new&snapshot=before",
        _BEFORE | {"target": "$bucket-new"},
    ),
    Case(
        "ForkBucket",
        "PUT -new",
        {"source_bucket": "$bucket", "target": "$bucket-new"},
        {"x-tigris-fork-source-bucket": "$bucket"},
    ),
    Case(
        "CancelBucketTask",
        "POST ?sos-cancel&id=$task",
        {"task_id": "$task"},
        error_code="TaskNotCancellable",
    ),
    Case("PutBucketHistory", "PUT ?sos-history&keep-s=604800", {"keep_s": 604800}),
    Case("PutBucketHistory", "PUT ?sos-history&keep-s=0", {"keep_s": 0}),
    Case(
        "PutSnapshotSchedule", "PUT ?sos-schedule&every-s=3600&keep=2", {"every_s": 3600, "keep": 2}
    ),
    Case("DeployWebsite", "POST ?sos-deploy&snapshot=before", _BEFORE, error_code="InvalidRequest"),
    Case("OpenMirrorRound", "POST ?sos-mirror&mirror=far&x-level=21", {"mirror": "far"}),
    Case("ReleaseMirror", "POST ?sos-mirror-release&mirror=far", {"mirror": "far"}),
]
