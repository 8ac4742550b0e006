"""The errors that an S3 client can receive, one class for each S3 error code. Pure.

Clients rely on the status and the code (S3 API, error responses), but not on the message. A class
declares its status, its default message and its extra XML elements in order. An instance supplies
their values: ``NoSuchKey("a/b")``, ``InvalidArgument("max-keys", "x", message="...")``.
"""

from typing import ClassVar

Headers = tuple[tuple[str, str], ...]


class S3Error(Exception):
    """An error response. Any module of ``sos.s3`` may raise it, and ``sos.s3.app`` renders it.

    ``fields`` are extra XML elements in document order, and ``headers`` are extra response headers.
    ``close`` closes the connection after the response.
    """

    status: ClassVar[int]
    code: ClassVar[str]
    default_message: ClassVar[str]
    field_names: ClassVar[tuple[str, ...]]
    default_headers: ClassVar[Headers]

    def __init_subclass__(
        cls,
        *,
        status: int,
        message: str,
        fields: tuple[str, ...] = (),
        headers: Headers = (),
        code: str = "",
    ) -> None:
        super().__init_subclass__()
        cls.status = status
        cls.code = code or cls.__name__
        cls.default_message = message
        cls.field_names = fields
        cls.default_headers = headers

    def __init__(
        self, *values: str, message: str = "", headers: Headers = (), close: bool = False
    ) -> None:
        """``values`` fill the class's fields in order. Fields without a value are omitted."""
        assert len(values) <= len(self.field_names), f"{self.code} has fields {self.field_names}"
        self.message = message or self.default_message
        super().__init__(f"{self.code}: {self.message}")
        self.fields = tuple(zip(self.field_names, values, strict=False))
        self.headers = self.default_headers + headers
        self.close = close


RETRY: Headers = (("Retry-After", "1"),)
ARGUMENT = ("ArgumentName", "ArgumentValue")


# --- authentication and authorization -------------------------------------------------------------
class AccessDenied(S3Error, status=403, message="Access Denied", fields=("BlockedBy",)):
    """The request has no credentials, or its principal lacks a permission."""


class QuotaExceeded(
    S3Error,
    status=403,
    message="The request would exceed the quota of this bucket. Delete objects, old versions or"
    " unfinished uploads, or ask the operator to raise the quota.",
    fields=("BucketName",),
):
    """A write would take the bucket past its quota. Amazon S3 has no such error."""


class RequestExpired(
    S3Error,
    status=403,
    code="AccessDenied",
    message="Request has expired",
    fields=("X-Amz-Expires", "Expires", "ServerTime"),
):
    """A presigned URL is used outside its validity period."""


class HeadersNotSigned(
    S3Error,
    status=403,
    code="AccessDenied",
    message="There were headers present in the request which were not signed",
    fields=("HeadersNotSigned",),
):
    """``host`` or an ``x-amz-*`` header is not signed, so a third party could have added it."""


class AccessForbidden(
    S3Error,
    status=403,
    message="CORSResponse: CORS is not enabled for this bucket.",
    fields=("Method", "ResourceType"),
):
    """No CORS rule of the bucket allows the preflight."""


class AuthorizationHeaderMalformed(
    S3Error, status=400, message="The authorization header is malformed.", fields=("Region",)
):
    """The Authorization header is invalid. If the region is wrong, SDKs retry with ``Region``."""


class AuthorizationQueryParametersError(
    S3Error, status=400, message="Query-string authentication is malformed.", fields=("Region",)
):
    """Like AuthorizationHeaderMalformed, for presigned URLs."""


class InvalidAccessKeyId(
    S3Error,
    status=403,
    message="The AWS Access Key Id you provided does not exist in our records.",
    fields=("AWSAccessKeyId",),
):
    """The access key is unknown or disabled."""


class InvalidToken(
    S3Error,
    status=400,
    message="The provided token is malformed or otherwise invalid.",
):
    """The session token is not authentic, or its session has ended. The token is not quoted."""


class ExpiredToken(S3Error, status=400, message="The provided token has expired."):
    """The temporary credentials are past their expiry time."""


class RequestTimeTooSkewed(
    S3Error,
    status=403,
    message="The difference between the request time and the current time is too large.",
    fields=("RequestTime", "ServerTime", "MaxAllowedSkewMilliseconds"),
):
    """The client's clock is more than 15 minutes off."""


class SignatureDoesNotMatch(
    S3Error,
    status=403,
    message="The request signature we calculated does not match the signature you provided."
    " Check your key and signing method.",
    fields=(
        "AWSAccessKeyId",
        "StringToSign",
        "SignatureProvided",
        "StringToSignBytes",
        "CanonicalRequest",
        "CanonicalRequestBytes",
    ),
):
    """The signature of the request, a chunk or the trailer is wrong. A chunk's has no fields."""


# --- request syntax -------------------------------------------------------------------------------
class BadRequest(
    S3Error,
    status=400,
    message="Insufficient information. Origin request header needed.",
):
    """The request is malformed, such as a preflight without Origin or invalid HTTP."""


class FeatureNotImplemented(
    S3Error,
    status=501,
    code="NotImplemented",
    message="A header (or query) you provided implies functionality that is not implemented",
    fields=("Header", "additionalMessage"),
):
    """The request asks for a feature that SOS lacks. SOS never ignores such a feature.

    Clients show only the message, so it names what was requested.
    """

    def __init__(
        self, *values: str, message: str = "", headers: Headers = (), close: bool = False
    ) -> None:
        message = message or ": ".join((self.default_message, *values[-1:]))
        super().__init__(*values, message=message, headers=headers, close=close)


class InvalidArgument(S3Error, status=400, message="Invalid Argument", fields=ARGUMENT):
    """A header or parameter has an invalid value. ``message`` names it."""


class InvalidRedirectLocation(
    S3Error,
    status=400,
    message="The website redirect location must begin with 'http://', 'https://' or '/'.",
):
    """``x-amz-website-redirect-location`` is too long, or is neither a path nor an HTTP URL."""


class InvalidRequest(S3Error, status=400, message="Invalid Request", fields=("Encryption",)):
    """The request is invalid for the reason in ``message``."""


class InvalidStorageClass(
    S3Error,
    status=400,
    message="The storage class you specified is not valid",
    fields=("StorageClassRequested",),
):
    """The storage class is unknown, or needs an archive tier."""


class InvalidURI(S3Error, status=400, message="Couldn't parse the specified URI.", fields=("URI",)):
    """The URI has bad percent-encoding, or bytes that are not UTF-8."""


class KeyTooLongError(
    S3Error, status=400, message="Your key is too long", fields=("Size", "MaxSizeAllowed")
):
    """The key exceeds 1,024 bytes of UTF-8."""


class MetadataTooLarge(
    S3Error,
    status=400,
    message="Your metadata headers exceed the maximum allowed metadata size",
    fields=("Size", "MaxSizeAllowed"),
):
    """The names and values of ``x-amz-meta-*`` exceed 2,048 bytes."""


class MethodNotAllowed(
    S3Error,
    status=405,
    message="The specified method is not allowed against this resource.",
    fields=("Method", "ResourceType"),
):
    """The resource does not support the method. Raise it with an ``Allow`` header."""


class RequestHeaderSectionTooLarge(
    S3Error,
    status=400,
    message="Your request header section exceeds the maximum allowed size.",
    fields=("MaxSizeAllowed",),
):
    """The request headers exceed 8 KiB."""


class MalformedXML(
    S3Error,
    status=400,
    message="The XML you provided was not well-formed or did not validate against our published"
    " schema",
):
    """The document is not well-formed, has a DOCTYPE, or does not match the operation's schema."""


class MalformedJSON(S3Error, status=400, message="The JSON document is invalid."):
    """A JSON document is not well-formed, or has a wrong field. Amazon S3 has no such error."""


class IdempotencyParameterMismatch(
    S3Error, status=400, message="The token was already used for a different request."
):
    """A transaction or a rename has the token of an earlier request with other parameters."""


class MaxMessageLengthExceeded(S3Error, status=400, message="Your request was too big."):
    """A request document exceeds its size limit."""


class InvalidRange(
    S3Error,
    status=416,
    message="The requested range is not satisfiable",
    fields=("RangeRequested", "ActualObjectSize"),
):
    """The range is outside the object. Raise it with ``Content-Range: bytes */size``."""


class InvalidPartNumber(
    S3Error,
    status=416,
    message="The requested partnumber is not satisfiable",
    fields=("PartNumberRequested", "ActualPartCount"),
):
    """The part number is beyond the object's last part."""


class PreconditionFailed(
    S3Error,
    status=412,
    message="At least one of the pre-conditions you specified did not hold",
    fields=("Condition",),
):
    """A condition failed. ``Condition`` names its header."""


# --- bodies ---------------------------------------------------------------------------------------
class BadDigest(
    S3Error,
    status=400,
    message="The Content-MD5 you specified did not match what we received.",
    fields=("ExpectedDigest", "CalculatedDigest"),
):
    """The body does not match its MD5 (with fields) or the checksum that ``message`` names."""


class InvalidDigest(
    S3Error,
    status=400,
    message="The Content-MD5 you specified was invalid.",
    fields=("Content-MD5",),
):
    """Content-MD5 is not the base64 of 16 bytes."""


class DeniedReaders(
    S3Error, status=409, message="Someone who may not read the source could read the fork."
): ...


class EntityTooLarge(
    S3Error,
    status=400,
    message="Your proposed upload exceeds the maximum allowed size",
    fields=("ProposedSize", "MaxSizeAllowed"),
):
    """The upload exceeds its size limit, which is 5 GiB for one PUT or part."""


class IncompleteBody(S3Error, status=400, message="The request body terminated unexpectedly"):
    """The body is shorter or longer than announced, or its aws-chunked framing is broken."""


class InvalidChunkSizeError(
    S3Error,
    status=403,
    message="Only the last chunk is allowed to have a size less than 8192 bytes",
    fields=("Chunk", "BadChunkSize"),
):
    """A chunk before the last is too small. The status that AWS uses is unconfirmed."""


class MalformedTrailerError(
    S3Error,
    status=400,
    message="The request contained trailing data that was not well-formed or did not conform to"
    " our published schema.",
):
    """The trailer is not exactly the one that ``x-amz-trailer`` announced."""


class MissingContentLength(
    S3Error, status=411, message="You must provide the Content-Length HTTP header."
):
    """Content-Length or ``x-amz-decoded-content-length`` is missing or invalid."""


class RequestTimeout(
    S3Error,
    status=400,
    message="Your socket connection to the server was not read from or written to within the"
    " timeout period."
    " Idle connections will be closed.",
):
    """The client stopped sending. Raise it with ``close``."""


class XAmzContentSHA256Mismatch(
    S3Error,
    status=400,
    message="The provided 'x-amz-content-sha256' header does not match what was computed.",
    fields=("ClientComputedContentSHA256", "S3ComputedContentSHA256"),
):
    """The body is not the one that was signed."""


# --- buckets and objects --------------------------------------------------------------------------
class BucketAlreadyExists(
    S3Error,
    status=409,
    message="The requested bucket name is not available. The bucket namespace is shared by all"
    " users of the system."
    " Please select a different name and try again.",
    fields=("BucketName",),
):
    """Another account owns a bucket of this name."""


class BucketAlreadyOwnedByYou(
    S3Error,
    status=409,
    message="Your previous request to create the named bucket succeeded and you already own it.",
    fields=("BucketName",),
):
    """The caller already owns the bucket. In us-east-1 a plain repeated CreateBucket gets a 200."""


class BucketNotEmpty(
    S3Error,
    status=409,
    message="The bucket you tried to delete is not empty",
    fields=("BucketName",),
):
    """The bucket still has an object, a version or a delete marker."""


class IllegalLocationConstraintException(
    S3Error,
    status=400,
    message="The location constraint is incompatible for the region specific endpoint this request"
    " was sent to.",
):
    """The region is not us-east-1, and the location constraint is missing or names another."""


class InvalidLocationConstraint(
    S3Error,
    status=400,
    message="The specified location-constraint is not valid",
    fields=("LocationConstraint",),
):
    """The region is us-east-1, which accepts no location constraint."""


class InvalidBucketName(
    S3Error, status=400, message="The specified bucket is not valid.", fields=("BucketName",)
):
    """The name breaks the bucket naming rules of the S3 User Guide."""


class NoSuchBucket(
    S3Error, status=404, message="The specified bucket does not exist", fields=("BucketName",)
):
    """The bucket does not exist, or no bucket can have this name."""


class NoSuchKey(S3Error, status=404, message="The specified key does not exist.", fields=("Key",)):
    """The key does not exist. A write with ``If-Match`` on a missing key also gets this error."""


class NoSuchVersion(
    S3Error,
    status=404,
    message="The specified version does not exist.",
    fields=("Key", "VersionId"),
):
    """The version does not exist. DeleteObjects also reports it for an id that SOS never issued."""


class InvalidTag(
    S3Error,
    status=400,
    message="The tag provided was not a valid tag.",
    fields=("TagKey", "TagValue"),
):
    """A tag is invalid for the reason in ``message``."""


class MalformedPOSTRequest(
    S3Error,
    status=400,
    message="The body of your POST request is not well-formed multipart/form-data.",
):
    """A browser form cannot be parsed."""


class MaxPostPreDataLengthExceededError(
    S3Error,
    status=400,
    message="Your POST request fields preceding the upload file were too large.",
):
    """The form fields before the file exceed 20 KiB."""


class InvalidPolicyDocument(
    S3Error,
    status=400,
    message="The content of the form does not meet the conditions specified in the policy"
    " document.",
):
    """The policy of a browser form is invalid for the reason in ``message``."""


class NoSuchTask(S3Error, status=404, message="The bucket has no recent task with this id."): ...


class NoSuchUpload(
    S3Error,
    status=404,
    message="The specified multipart upload does not exist. The upload ID might be invalid, or the"
    " multipart upload"
    " might have been aborted or completed.",
    fields=("UploadId",),
):
    """The upload does not exist, or belongs to another key."""


# --- bucket snapshots -----------------------------------------------------------------------------
class TaskCancelled(S3Error, status=409, message="The task was cancelled."): ...


class TaskNotCancellable(S3Error, status=409, message="The task has already ended."): ...


class NoSuchSnapshot(S3Error, status=404, message="The bucket has no snapshot with this name."):
    """The snapshot was never created, or was deleted."""


class SnapshotAlreadyExists(
    S3Error, status=409, message="The bucket already has a snapshot with this name."
):
    """Snapshot names are unique within a bucket."""


class TimeOutsideHistory(
    S3Error,
    status=400,
    message="The time is outside the bucket's history window, or the bucket has no window. "
    "After a restore, a longer window reaches older states until lifecycle rules are resumed.",
):
    """The bucket does not keep its state at that time."""


class MirrorSourceChanged(S3Error, status=409, message="The source of the mirror has changed."): ...


class TooManySnapshots(
    S3Error, status=400, message="A bucket can have at most 10,000 snapshots. Delete some first."
):
    """The bucket has reached ``SNAPSHOTS_MAX``."""


# --- the change feed ------------------------------------------------------------------------------
class ChangeFeedNotEnabled(
    S3Error,
    status=404,
    message="The bucket has no change feed. The operator can enable it with"
    " `sos bucket changes enable`.",
    fields=("BucketName",),
):
    """The bucket does not record its changes. Amazon S3 has no such error."""


class CursorExpired(S3Error, status=410, message="The cursor has expired.", fields=("BucketName",)):
    """Events after the cursor may be missing from the feed. Amazon S3 has no such error."""


# --- multipart uploads ----------------------------------------------------------------------------
class InvalidPart(
    S3Error,
    status=400,
    message="One or more of the specified parts could not be found. The part might not have been"
    " uploaded, or the"
    " specified entity tag might not have matched the part's entity tag.",
    fields=("UploadId", "PartNumber", "ETag"),
):
    """A part that a CompleteMultipartUpload lists is missing or has another ETag or checksum."""


class InvalidPartOrder(
    S3Error,
    status=400,
    message="The list of parts was not in ascending order. The parts list must be specified in"
    " order by part number.",
    fields=("UploadId",),
):
    """The part numbers do not ascend, or have a gap although the checksum is composite."""


class EntityTooSmall(
    S3Error,
    status=400,
    message="Your proposed upload is smaller than the minimum allowed size",
    fields=("ProposedSize", "MinSizeAllowed", "PartNumber", "ETag"),
):
    """A part other than the last is smaller than 5 MiB."""


class ConditionalRequestConflict(
    S3Error,
    status=409,
    message="The conditional request cannot succeed due to a conflicting operation against this"
    " resource.",
    fields=("Condition", "Key"),
):
    """The key was written or deleted while a conditional write was in progress."""


# --- bucket and object configuration --------------------------------------------------------------
class AccessControlListNotSupported(S3Error, status=400, message="The bucket does not allow ACLs"):
    """ACLs are disabled, because the bucket owner owns every object (BucketOwnerEnforced)."""


class InvalidBucketAclWithBlockPublicAccessError(
    S3Error,
    status=400,
    message="Bucket cannot have public ACLs set with BlockPublicAccess enabled",
):
    """A CreateBucket asks for a public ACL while public access is blocked."""


class InvalidBucketAclWithObjectOwnership(
    S3Error,
    status=400,
    message="Bucket cannot have ACLs set with ObjectOwnership's BucketOwnerEnforced setting",
):
    """A CreateBucket asks for an ACL, but its object ownership disables ACLs."""


class MissingSecurityHeader(
    S3Error,
    status=400,
    message="Your request was missing a required header",
    fields=("MissingHeaderName",),
):
    """A request to set an ACL has neither an ACL header nor a body."""


class MalformedACLError(
    S3Error,
    status=400,
    message="The XML you provided was not well-formed or did not validate against our published"
    " schema",
):
    """The document of a PutBucketAcl or PutObjectAcl is invalid."""


class MalformedPolicy(S3Error, status=400, message="Policy has invalid syntax"):
    """The bucket policy is invalid, or SOS cannot evaluate it. It is not stored."""


class PolicyTooLarge(
    S3Error, status=400, message="Policy exceeds the maximum allowed document size."
):
    """The bucket policy exceeds 20 KiB."""


class NoSuchBucketPolicy(
    S3Error, status=404, message="The bucket policy does not exist", fields=("BucketName",)
):
    """The answer to ``?policy`` and ``?policyStatus`` if the bucket has no policy."""


class NoSuchConfiguration(
    S3Error,
    status=404,
    message="The specified configuration does not exist.",
    fields=("BucketName",),
):
    """The named analytics, inventory, metrics or tiering configuration does not exist."""


class NoSuchCORSConfiguration(
    S3Error, status=404, message="The CORS configuration does not exist", fields=("BucketName",)
):
    """The answer to ``?cors`` if the bucket has no CORS rules."""


class NoSuchLifecycleConfiguration(
    S3Error,
    status=404,
    message="The lifecycle configuration does not exist",
    fields=("BucketName",),
):
    """The answer to ``?lifecycle`` if the bucket has no lifecycle rules."""


class NoSuchPublicAccessBlockConfiguration(
    S3Error,
    status=404,
    message="The public access block configuration was not found",
    fields=("BucketName",),
):
    """The answer to ``?publicAccessBlock`` if the block was deleted."""


class NoSuchTagSet(
    S3Error, status=404, message="The TagSet does not exist", fields=("BucketName",)
):
    """The answer to ``?tagging`` if the bucket has no tags."""


class NoSuchLeadingSlashConfiguration(
    S3Error,
    status=404,
    message="The bucket keeps the leading slash of keys",
    fields=("BucketName",),
):
    """The answer to ``?sos-leading-slash`` if the setting is off."""


class NoSuchWebsiteConfiguration(
    S3Error,
    status=404,
    message="The specified bucket does not have a website configuration",
    fields=("BucketName",),
):
    """The answer to ``?website`` if the bucket has no website."""


class ObjectLockConfigurationNotFoundError(
    S3Error,
    status=404,
    message="Object Lock configuration does not exist for this bucket",
    fields=("BucketName",),
):
    """The answer to ``?object-lock`` if the bucket has no object lock."""


class NoSuchObjectLockConfiguration(
    S3Error,
    status=404,
    message="The specified object does not have a ObjectLock configuration",
    fields=("Key",),
):
    """The answer to ``?retention`` or ``?legal-hold`` if the version has none."""


class SnapshotInUse(
    S3Error,
    status=409,
    message="A running rollback or fork needs the snapshot, or the bucket's website is pinned to"
    " it. Wait for the task's end, or pin another snapshot with `sos bucket website`.",
):
    """A task's snapshots cannot be deleted, and the one that it took cannot start another task."""


class InvalidBucketState(
    S3Error,
    status=409,
    message="The request is not valid with the current state of the bucket.",
):
    """Object lock requires versioning to be enabled, and to stay enabled."""


class OwnershipControlsNotFoundError(
    S3Error,
    status=404,
    message="The bucket ownership controls were not found",
    fields=("BucketName",),
):
    """The answer to ``?ownershipControls`` if the controls were deleted."""


class ReplicationConfigurationNotFoundError(
    S3Error,
    status=404,
    message="The replication configuration was not found",
    fields=("BucketName",),
):
    """The answer to ``?replication``, which SOS cannot configure."""


class ServerSideEncryptionConfigurationNotFoundError(
    S3Error,
    status=404,
    message="The server side encryption configuration was not found",
    fields=("BucketName",),
):
    """The bucket has no default encryption."""


class InvalidEncryptionAlgorithmError(
    S3Error,
    status=400,
    message="The Encryption request you specified is not valid. Supported value: AES256.",
    fields=ARGUMENT,
):
    """The algorithm of a customer key is not AES256."""


class KmsKeyNotFound(S3Error, status=400, message="Invalid keyId", code="KMS.NotFoundException"):
    """A request names a KMS key other than the store's."""


# --- server errors --------------------------------------------------------------------------------
class InternalError(
    S3Error, status=500, message="We encountered an internal error. Please try again."
):
    """The request may have been applied, or it hit a bug in SOS."""


class SlowDown(S3Error, status=503, message="Please reduce your request rate.", headers=RETRY):
    """The request was certainly not applied. SDKs back off at this code, whatever the cause."""


class ServiceUnavailable(
    S3Error,
    status=503,
    message="The cluster cannot take this request now. Please try again.",
    headers=RETRY,
):
    """The request was certainly not applied, because this node cannot serve it."""
