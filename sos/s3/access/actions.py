"""Which S3 actions each operation needs: what policies, ACLs and limited keys speak of. Pure.

Source: "Actions, resources, and condition keys for Amazon S3". One table over all operations, so that none is judged by
code of its own. Names are in lower case: they compare without case.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from sos.catalog.schema.model import BucketSetting
from sos.s3.routing import operations as ops

if TYPE_CHECKING:
    from sos.catalog.schema.commands import DeleteEntry
    from sos.catalog.schema.model import ObjectLock
    from sos.s3.routing.operations import Operation

BUCKET: Final = "bucket"
OBJECT: Final = "object"


class Want(NamedTuple):
    """One action on a bucket, or with ``key`` on an object. ``version_id``: as the client names it; None: the current one."""

    action: str
    bucket: str
    key: str = ""
    version_id: str | None = None


LIST: Final = "s3:listbucket"
GET: Final = "s3:getobject"
PUT: Final = "s3:putobject"
PUT_ACL: Final = "s3:putobjectacl"
PUT_TAGGING: Final = "s3:putobjecttagging"
DELETE: Final = "s3:deleteobject"
# What a policy can never take from the owner of its bucket: the way out of a mistake in it.
OF_POLICY: Final = frozenset({"s3:getbucketpolicy", "s3:putbucketpolicy", "s3:deletebucketpolicy"})

_ON_BUCKETS: Final[dict[type, str]] = {
    ops.HeadBucket: LIST,
    ops.DeleteBucket: "s3:deletebucket",
    ops.GetBucketLocation: "s3:getbucketlocation",
    ops.ListObjects: LIST,
    ops.ListObjectsV2: LIST,
    ops.ListObjectVersions: "s3:listbucketversions",
    ops.ListMultipartUploads: "s3:listbucketmultipartuploads",
    ops.GetBucketAcl: "s3:getbucketacl",
    ops.PutBucketAcl: "s3:putbucketacl",
    ops.GetBucketPolicyStatus: "s3:getbucketpolicystatus",
    ops.GetBucketVersioning: "s3:getbucketversioning",
    ops.PutBucketVersioning: "s3:putbucketversioning",
}
_ON_OBJECTS: Final[dict[type, str]] = {
    ops.PutObject: PUT,
    ops.PostObject: PUT,
    ops.CopyObject: PUT,
    ops.CreateMultipartUpload: PUT,
    ops.UploadPart: PUT,
    ops.UploadPartCopy: PUT,
    ops.CompleteMultipartUpload: PUT,
    ops.AbortMultipartUpload: "s3:abortmultipartupload",
    ops.ListParts: "s3:listmultipartuploadparts",
}
# With a version id another action: s3:GetObject does not open old versions.
_OF_VERSIONS: Final[dict[type, tuple[str, str]]] = {
    ops.GetObject: (GET, "s3:getobjectversion"),
    ops.HeadObject: (GET, "s3:getobjectversion"),
    ops.DeleteObject: (DELETE, "s3:deleteobjectversion"),
    ops.GetObjectTagging: ("s3:getobjecttagging", "s3:getobjectversiontagging"),
    ops.PutObjectTagging: ("s3:putobjecttagging", "s3:putobjectversiontagging"),
    ops.DeleteObjectTagging: ("s3:deleteobjecttagging", "s3:deleteobjectversiontagging"),
    ops.GetObjectAttributes: ("s3:getobjectattributes", "s3:getobjectversionattributes"),
    ops.GetObjectAcl: ("s3:getobjectacl", "s3:getobjectversionacl"),
    ops.PutObjectAcl: (PUT_ACL, "s3:putobjectversionacl"),
}
_SETTINGS: Final = {
    BucketSetting.TAGGING: "buckettagging",
    BucketSetting.CORS: "bucketcors",
    BucketSetting.LIFECYCLE: "lifecycleconfiguration",
    BucketSetting.POLICY: "bucketpolicy",
    BucketSetting.ACL: "bucketacl",
    BucketSetting.OWNERSHIP: "bucketownershipcontrols",
    BucketSetting.PUBLIC_ACCESS_BLOCK: "bucketpublicaccessblock",
    BucketSetting.OBJECT_LOCK: "bucketobjectlockconfiguration",
}
_SELECTORS: Final = {
    "accelerate": "accelerateconfiguration",
    "analytics": "analyticsconfiguration",
    "encryption": "encryptionconfiguration",
    "intelligent-tiering": "intelligenttieringconfiguration",
    "inventory": "inventoryconfiguration",
    "logging": "bucketlogging",
    "metrics": "metricsconfiguration",
    "notification": "bucketnotification",
    "policyStatus": "bucketpolicystatus",
    "replication": "replicationconfiguration",
    "requestPayment": "bucketrequestpayment",
    "website": "bucketwebsite",
}
_LOCKS: Final = {"legal-hold": "objectlegalhold", "retention": "objectretention"}
BYPASS: Final = "s3:bypassgovernanceretention"

# What nothing here ever does: a policy may speak of it, and then speaks of no request.
_ELSEWHERE: Final = {
    BUCKET: (
        *("createbucketmetadatatableconfiguration", "deletebucketmetadatatableconfiguration"),
        *("getbucketmetadatatableconfiguration", "deletebucketwebsite"),
    ),
    OBJECT: (
        *("getobjecttorrent", "getobjectversiontorrent", "getobjectversionforreplication"),
        *("initiatereplication", "objectowneroverridetobucketowner", "replicatedelete"),
        *("replicateobject", "replicatetags", "restoreobject"),
    ),
}
# Every action that a policy may name, and what it is done to.
ACTIONS: Final[dict[str, str]] = {
    **dict.fromkeys(_ON_BUCKETS.values(), BUCKET),
    **dict.fromkeys(_ON_OBJECTS.values(), OBJECT),
    **{action: OBJECT for pair in _OF_VERSIONS.values() for action in pair},
    **{f"s3:{verb}{name}": BUCKET for verb in ("get", "put") for name in _SETTINGS.values()},
    **{f"s3:{verb}{name}": BUCKET for verb in ("get", "put") for name in _SELECTORS.values()},
    **{f"s3:{verb}{name}": OBJECT for verb in ("get", "put") for name in _LOCKS.values()},
    **{f"s3:{name}": kind for kind, names in _ELSEWHERE.items() for name in names},
    "s3:deletebucketpolicy": BUCKET,
    BYPASS: OBJECT,
}


def wants_of(operation: Operation | ops.BucketOperation) -> tuple[Want, ...]:
    """Everything that must be allowed in the bucket of ``operation``. Of a DeleteObjects nothing: its keys are asked
    one by one."""
    kind = type(operation)
    if isinstance(operation, ops.ListBuckets | ops.CreateBucket | ops.DeleteObjects):
        return ()
    bucket = operation.bucket
    if kind in _ON_BUCKETS:
        return (Want(_ON_BUCKETS[kind], bucket),)
    if isinstance(operation, ops.SettingOperation):
        return (Want(_setting_action(operation), bucket),)
    if isinstance(operation, ops.GetSubresource | ops.PutSubresource | ops.DeleteSubresource):
        verb = "get" if isinstance(operation, ops.GetSubresource) else "put"
        name = _SELECTORS.get(operation.selector, "")
        return (Want(f"s3:{verb}{name}", bucket),)
    assert isinstance(operation, ops.ObjectOperation), kind
    return _of_object(operation)


def _setting_action(operation: ops.SettingOperation) -> str:
    name = _SETTINGS[operation.setting]
    if isinstance(operation, ops.GetBucketSetting):
        return f"s3:get{name}"
    if isinstance(operation, ops.DeleteBucketSetting) and operation.setting is BucketSetting.POLICY:
        return "s3:deletebucketpolicy"
    return f"s3:put{name}"


def _of_object(operation: ops.ObjectOperation) -> tuple[Want, ...]:
    bucket, key = operation.bucket, operation.key
    version_id = getattr(operation, "version_id", None)
    if isinstance(operation, ops.DeleteObject):
        etag = operation.condition.if_match
        return _of_delete(bucket, key, version_id, etag, bypasses=operation.bypasses)
    if isinstance(operation, ops.GetObjectLock | ops.PutObjectLock):
        verb = "get" if isinstance(operation, ops.GetObjectLock) else "put"
        wants: tuple[Want, ...] = (
            Want(f"s3:{verb}{_LOCKS[operation.selector]}", bucket, key, version_id),
        )
        if getattr(operation, "bypasses", False):
            wants += (Want(BYPASS, bucket, key, version_id),)
        return wants
    pair = _OF_VERSIONS.get(type(operation))
    if pair is not None:
        wants = (Want(pair[version_id is not None], bucket, key, version_id),)
        if isinstance(operation, ops.GetObjectAttributes):  # S3 API: both are needed
            action = GET if version_id is None else "s3:getobjectversion"
            wants += (Want(action, bucket, key, version_id),)
        return wants
    found = [Want(_ON_OBJECTS[type(operation)], bucket, key)]
    if getattr(operation, "tags", None):
        found.append(Want(PUT_TAGGING, bucket, key))
    lock: ObjectLock | None = getattr(operation, "lock", None)
    if lock is not None and lock.mode is not None:
        found.append(Want("s3:putobjectretention", bucket, key))
    if lock is not None and lock.legal_hold is not None:
        found.append(Want("s3:putobjectlegalhold", bucket, key))
    return tuple(found)


def wants_of_entry(operation: ops.DeleteObjects, entry: DeleteEntry) -> tuple[Want, ...]:
    """What one key of a DeleteObjects needs: the same as a DeleteObject."""
    return _of_delete(
        operation.bucket, entry.key, entry.version_id, entry.etag, bypasses=operation.bypasses
    )


def _of_delete(
    bucket: str, key: str, version_id: str | None, etag: str | None, *, bypasses: bool
) -> tuple[Want, ...]:
    """``etag``: that the object must have. Whoever may not read it cannot try which one it has (UG: conditional-deletes)."""
    action = DELETE if version_id is None else "s3:deleteobjectversion"
    wants: tuple[Want, ...] = (Want(action, bucket, key, version_id),)
    if bypasses:
        wants += (Want(BYPASS, bucket, key, version_id),)
    if etag not in (None, "*"):
        wants += (Want(GET, bucket, key),)
    return wants


def source_want(operation: Operation | ops.BucketOperation) -> Want | None:
    """What a copy must be allowed to read; None: it is no copy."""
    if not isinstance(operation, ops.CopyObject | ops.UploadPartCopy):
        return None
    source = operation.source
    action = GET if source.version_id is None else "s3:getobjectversion"
    return Want(action, source.bucket, source.key, source.version_id)


def source_tags_want(operation: ops.BucketOperation) -> Want | None:
    """What a copy needs besides if its source has tags (S3 API: CopyObject); None: it takes none along."""
    if not isinstance(operation, ops.CopyObject) or operation.tags is not None:
        return None
    source = operation.source
    kind = "" if source.version_id is None else "version"
    return Want(f"s3:getobject{kind}tagging", source.bucket, source.key, source.version_id)
