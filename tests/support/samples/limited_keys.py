"""A request for each S3 operation, and whether limited access keys may send it."""

from sos.s3.routing import operations as ops
from tests.support.s3.routes import BUCKET, SNAPSHOT_ROUTES

SIZE = {"content-length": "0"}
UPLOAD = "0" * 32
TAGS = "/v20180820/tags/arn%3Aaws%3As3%3A%3A%3Abuk"
CONTROL = {"x-amz-account-id": "0" * 12, **SIZE}
# One request for each operation: method, target, headers, whether it only reads, and whether it is
# confined to keys under a prefix.
REQUESTS: dict[type, tuple[str, str, dict[str, str], bool, bool]] = {
    ops.ListBuckets: ("GET", "/", {}, True, False),
    ops.ListMirrorBuckets: ("GET", "/?sos-mirror", {}, False, False),
    ops.CreateBucket: ("PUT", "/buk", {}, False, False),
    ops.HeadBucket: ("HEAD", "/buk", {}, True, False),
    ops.DeleteBucket: ("DELETE", "/buk", {}, False, False),
    ops.GetBucketLocation: ("GET", "/buk?location", {}, True, False),
    ops.GetBucketVersioning: ("GET", "/buk?versioning", {}, True, False),
    ops.PutBucketVersioning: ("PUT", "/buk?versioning", SIZE, False, False),
    ops.GetBucketSetting: ("GET", "/buk?cors", {}, True, False),
    ops.PutBucketSetting: ("PUT", "/buk?cors", SIZE, False, False),
    ops.DeleteBucketSetting: ("DELETE", "/buk?cors", {}, False, False),
    ops.ListTagsForResource: ("GET", TAGS, CONTROL, True, False),
    ops.TagResource: ("POST", TAGS, CONTROL, False, False),
    ops.UntagResource: ("DELETE", f"{TAGS}?tagKeys=k", CONTROL, False, False),
    ops.ListObjectAnnotations: ("GET", "/buk/in/k?annotation", {}, True, True),
    ops.GetBucketAcl: ("GET", "/buk?acl", {}, True, False),
    ops.PutBucketAcl: ("PUT", "/buk?acl", {"x-amz-acl": "private"}, False, False),
    ops.GetBucketPolicyStatus: ("GET", "/buk?policyStatus", {}, True, False),
    ops.GetObjectAcl: ("GET", "/buk/in/k?acl", {}, True, True),
    ops.PutObjectAcl: ("PUT", "/buk/in/k?acl", {"x-amz-acl": "private"}, False, True),
    ops.GetObjectLock: ("GET", "/buk/in/k?retention", {}, True, True),
    ops.PutObjectLock: ("PUT", "/buk/in/k?legal-hold", SIZE, False, True),
    ops.GetSubresource: ("GET", "/buk?replication", {}, True, False),
    ops.PutSubresource: ("PUT", "/buk?logging", SIZE, False, False),
    ops.DeleteSubresource: ("DELETE", "/buk?replication", {}, False, False),
    ops.ListObjects: ("GET", "/buk?prefix=in/", {}, True, True),
    ops.ListObjectsV2: ("GET", "/buk?list-type=2&prefix=in/x", {}, True, True),
    ops.ListObjectVersions: ("GET", "/buk?versions&prefix=in/", {}, True, True),
    ops.ListMultipartUploads: ("GET", "/buk?uploads&prefix=in/", {}, True, True),
    ops.GetBucketChanges: ("GET", "/buk?sos-changes&prefix=in/", {}, True, True),
    ops.ListenBucketNotification: (
        "GET",
        "/buk?events=s3:ObjectCreated:*&prefix=in/",
        {},
        True,
        True,
    ),
    ops.DeleteObjects: (
        "POST",
        "/buk?delete",
        {**SIZE, "content-md5": "1B2M2Y8AsgTpgAmY7PhCfg=="},
        False,
        True,
    ),
    ops.Transaction: ("POST", "/buk?sos-transaction", SIZE, False, True),
    ops.RenameObject: ("PUT", "/buk/in/k?renameObject", {"x-amz-rename-source": "s"}, False, True),
    ops.PutObject: ("PUT", "/buk/in/k", SIZE, False, True),
    ops.CopyObject: ("PUT", "/buk/in/k", {"x-amz-copy-source": "buk/in/s"}, False, True),
    ops.GetObject: ("GET", "/buk/in/k", {}, True, True),
    ops.HeadObject: ("HEAD", "/buk/in/k", {}, True, True),
    ops.DeleteObject: ("DELETE", "/buk/in/k", {}, False, True),
    ops.GetObjectTagging: ("GET", "/buk/in/k?tagging", {}, True, True),
    ops.PutObjectTagging: ("PUT", "/buk/in/k?tagging", SIZE, False, True),
    ops.DeleteObjectTagging: ("DELETE", "/buk/in/k?tagging", {}, False, True),
    ops.GetObjectAttributes: (
        "GET",
        "/buk/in/k?attributes",
        {"x-amz-object-attributes": "ETag"},
        True,
        True,
    ),
    ops.CreateMultipartUpload: ("POST", "/buk/in/k?uploads", {}, False, True),
    ops.UploadPart: ("PUT", f"/buk/in/k?partNumber=1&uploadId={UPLOAD}", SIZE, False, True),
    ops.UploadPartCopy: (
        "PUT",
        f"/buk/in/k?partNumber=1&uploadId={UPLOAD}",
        {"x-amz-copy-source": "buk/in/s"},
        False,
        True,
    ),
    ops.ListParts: ("GET", f"/buk/in/k?uploadId={UPLOAD}", {}, True, True),
    ops.CompleteMultipartUpload: ("POST", f"/buk/in/k?uploadId={UPLOAD}", SIZE, False, True),
    ops.AbortMultipartUpload: ("DELETE", f"/buk/in/k?uploadId={UPLOAD}", {}, False, True),
}
REQUESTS |= {
    getattr(ops, name): (route.method, route.target.replace(BUCKET, "buk"), {}, False, False)
    for name, route in SNAPSHOT_ROUTES.items()
}
