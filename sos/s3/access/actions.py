"""Computes the permissions that an operation requires, from its declaration. Pure.

The action names follow AWS's "Actions, resources, and condition keys for Amazon S3". They are in
lower case, because policies compare them without regard to case.

A request with a version id needs the version's action, such as ``s3:GetObjectVersion``. A delete
that is conditional on an ETag also needs ``s3:GetObject``. A missing key is a 404 only if the
caller may list it, and otherwise a 403.
"""

from copy import replace
from typing import Final

from msgspec import Struct

from sos.base.names.admin_actions import DEPLOY_WEBSITE
from sos.catalog.schema.commands import DeleteEntry
from sos.catalog.schema.model import ObjectLock
from sos.s3.routing import operations as ops
from sos.s3.routing.registry import DECLARATIONS, declaration_of

BUCKET: Final = "bucket"
OBJECT: Final = "object"


class Permission(Struct, frozen=True):
    """A required permission: one action on a bucket or, if ``key`` is set, on an object.

    ``version_id`` is as the client sent it, or None for the current version.
    """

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
BYPASS: Final = "s3:bypassgovernanceretention"
# A policy cannot deny these to the bucket owner, who must be able to correct a wrong policy.
POLICY_ACTIONS: Final = frozenset(
    {"s3:getbucketpolicy", "s3:putbucketpolicy", "s3:deletebucketpolicy"}
)

# A policy may name these actions, but no request ever requires them.
_UNUSED: Final = {
    BUCKET: (
        *("createbucketmetadatatableconfiguration", "deletebucketmetadatatableconfiguration"),
        *("getbucketmetadatatableconfiguration", "putbucketpolicystatus"),
    ),
    OBJECT: (
        *("getobjecttorrent", "getobjectversiontorrent", "getobjectversionforreplication"),
        *("initiatereplication", "objectowneroverridetobucketowner", "replicatedelete"),
        *("replicateobject", "replicatetags", "restoreobject"),
    ),
}
# No policy accepts a wildcard that matches only these actions, because a node of 0.9.0 could not
# parse that policy. Each action has the type of its resource.
FULL_NAME_ACTIONS: Final = {
    "s3:getbucketdefaultstorageclass": BUCKET,
    "s3:putbucketdefaultstorageclass": BUCKET,
    "s3:updatebucketmetadataannotationtableconfiguration": BUCKET,
    "s3:getobjectannotation": OBJECT,
    "s3:putobjectannotation": OBJECT,
    "s3:deleteobjectannotation": OBJECT,
    "s3:listobjectannotations": OBJECT,
    "s3:getincompleteupload": OBJECT,
}
# In a bucket policy, that holds for these actions.
FULL_NAME_BUCKET_POLICY_ACTIONS: Final = FULL_NAME_ACTIONS | {
    "s3:getbucketabac": BUCKET,
    "s3:putbucketabac": BUCKET,
    "s3:pausereplication": BUCKET,
    "s3:listtagsforresource": BUCKET,
    "s3:tagresource": BUCKET,
    "s3:untagresource": BUCKET,
    "s3:updatebucketmetadatainventorytableconfiguration": BUCKET,
    "s3:updatebucketmetadatajournaltableconfiguration": BUCKET,
    "s3:updateobjectencryption": OBJECT,
}
# The other S3 actions that a bucket policy may name, and the type of resource that each applies to.
# Mirrors compare policies by these.
ACTIONS: Final[dict[str, str]] = {
    **{f"s3:{name}": kind for kind, names in _UNUSED.items() for name in names},
    **{
        action: OBJECT if issubclass(declaration.operation, ops.ObjectOperation) else BUCKET
        for declaration in DECLARATIONS
        for action in (*declaration.actions, *declaration.version_actions)
        if action not in (*ops.SOS_ACTIONS, DEPLOY_WEBSITE, *FULL_NAME_BUCKET_POLICY_ACTIONS)
    },
    BYPASS: OBJECT,
}
WITH_SOS_ACTIONS: Final = ACTIONS | dict.fromkeys(ops.SOS_ACTIONS, BUCKET)
# The actions on which a bucket's rules decide, including one that its policy cannot name.
DECIDED_ACTIONS: Final = (
    WITH_SOS_ACTIONS | FULL_NAME_BUCKET_POLICY_ACTIONS | {DEPLOY_WEBSITE: BUCKET}
)
# AWS's other actions for features that SOS lacks, and then MinIO's. No request requires them.
_FOREIGN: Final = """
    associateaccessgrantsidentitycenter createaccessgrant createaccessgrantsinstance
    createaccessgrantslocation createaccesspoint createaccesspointforobjectlambda createjob
    createmultiregionaccesspoint createstoragelensgroup deleteaccessgrant deleteaccessgrantsinstance
    deleteaccessgrantsinstanceresourcepolicy deleteaccessgrantslocation deleteaccesspoint
    deleteaccesspointforobjectlambda deleteaccesspointpolicy deleteaccesspointpolicyforobjectlambda
    deletejobtagging deletemultiregionaccesspoint deletestoragelensconfiguration
    deletestoragelensconfigurationtagging deletestoragelensgroup describejob
    describemultiregionaccesspointoperation dissociateaccessgrantsidentitycenter getaccessgrant
    getaccessgrantsinstance getaccessgrantsinstanceforprefix getaccessgrantsinstanceresourcepolicy
    getaccessgrantslocation getaccesspoint getaccesspointconfigurationforobjectlambda
    getaccesspointforobjectlambda getaccesspointpolicy getaccesspointpolicyforobjectlambda
    getaccesspointpolicystatus getaccesspointpolicystatusforobjectlambda getaccountpublicaccessblock
    getdataaccess getjobtagging getmultiregionaccesspoint getmultiregionaccesspointpolicy
    getmultiregionaccesspointpolicystatus getmultiregionaccesspointroutes
    getstoragelensconfiguration getstoragelensconfigurationtagging getstoragelensdashboard
    getstoragelensgroup listaccessgrants listaccessgrantsinstances listaccessgrantslocations
    listaccesspoints listaccesspointsforobjectlambda listcalleraccessgrants listjobs
    listmultiregionaccesspoints liststoragelensconfigurations liststoragelensgroups
    putaccessgrantsinstanceresourcepolicy putaccesspointconfigurationforobjectlambda
    putaccesspointpolicy putaccesspointpolicyforobjectlambda putaccesspointpublicaccessblock
    putaccountpublicaccessblock putjobtagging putmultiregionaccesspointpolicy
    putstoragelensconfiguration putstoragelensconfigurationtagging
    submitmultiregionaccesspointroutes updateaccessgrantslocation updatejobpriority updatejobstatus
    updatestoragelensgroup

    deletebucketcors forcedeletebucket headbucket listennotification putobjectfanout
    resetbucketreplicationstate
"""
LISTEN: Final = "s3:listenbucketnotification"  # MinIO's; SOS requires LIST instead
# Every S3 or SOS action that an identity or session policy may name.
IDENTITY_ACTIONS: Final = frozenset(
    {
        *WITH_SOS_ACTIONS,
        *FULL_NAME_BUCKET_POLICY_ACTIONS,
        "s3:createbucket",
        "s3:listallmybuckets",
        LISTEN,
    }
    | {f"s3:{name}" for name in _FOREIGN.split()}
)


def required_permissions(operation: ops.Operation) -> tuple[Permission, ...]:
    """Return the permissions that ``operation`` requires in its own bucket.

    These are the declared actions, and one more for each optional feature that the request uses.
    A DeleteObjects requires none itself, because each of its keys is authorized separately.
    """
    declaration = declaration_of(operation)
    if isinstance(operation, ops.ListBuckets | ops.ListMirrorBuckets):
        return ()
    bucket = operation.bucket
    if not isinstance(operation, ops.ObjectOperation):
        return tuple([Permission(action, bucket) for action in declaration.actions])
    key = operation.key
    version_id: str | None = getattr(operation, "version_id", None)
    actions = declaration.actions
    if version_id is not None:  # s3:GetObject, for example, does not cover old versions
        actions = declaration.version_actions or actions
    required = [Permission(action, bucket, key, version_id) for action in actions]
    if getattr(operation, "bypasses", False):
        required.append(Permission(BYPASS, bucket, key, version_id))
    if isinstance(operation, ops.DeleteObject):
        required += _for_etag(bucket, key, operation.condition.if_match)
    if getattr(operation, "tags", None):
        required.append(Permission(PUT_TAGGING, bucket, key))
    lock: ObjectLock | None = getattr(operation, "lock", None)
    if lock is not None and lock.mode is not None:
        required.append(Permission("s3:putobjectretention", bucket, key))
    if lock is not None and lock.legal_hold is not None:
        required.append(Permission("s3:putobjectlegalhold", bucket, key))
    return tuple(required)


def deniable_permission(operation: ops.BucketOperation) -> Permission | None:
    """Return the permission that ``operation`` needs no grant for, but that must not be denied."""
    action = declaration_of(operation).denied_by
    if not action:
        return None
    return replace(required_permissions(operation)[0], action=action)


def entry_permissions(operation: ops.DeleteObjects, entry: DeleteEntry) -> tuple[Permission, ...]:
    """Return the permissions for one key of a DeleteObjects: those of a DeleteObject."""
    bucket = operation.bucket
    key = entry.key
    version_id = entry.version_id
    action = DELETE if version_id is None else "s3:deleteobjectversion"
    required = [Permission(action, bucket, key, version_id)]
    if operation.bypasses:
        required.append(Permission(BYPASS, bucket, key, version_id))
    if entry.size_bytes is not None:  # The outcome reveals the size of the version to delete.
        reading = GET if version_id is None else "s3:getobjectversion"
        return (*required, Permission(reading, bucket, key, version_id))
    return (*required, *_for_etag(bucket, key, entry.etag))


def _for_etag(bucket: str, key: str, etag: str | None) -> tuple[Permission, ...]:
    """Require read access for a delete that is conditional on ``etag``.

    The outcome reveals the object's ETag (S3 User Guide, conditional deletes).
    """
    return () if etag in (None, "*") else (Permission(GET, bucket, key),)


def source_permission(operation: ops.Operation) -> Permission | None:
    """Return the permission to read the source of a copy, or None for any other operation."""
    if not isinstance(operation, ops.CopyObject | ops.UploadPartCopy):
        return None
    source = operation.source
    action = GET if source.version_id is None else "s3:getobjectversion"
    return Permission(action, source.bucket, source.key, source.version_id)


def source_tags_permission(operation: ops.BucketOperation) -> Permission | None:
    """Return the permission that a copy also requires if its source has tags.

    The result is None if the operation does not copy tags (S3 API, CopyObject).
    """
    if not isinstance(operation, ops.CopyObject) or operation.tags is not None:
        return None
    source = operation.source
    kind = "" if source.version_id is None else "version"
    return Permission(f"s3:getobject{kind}tagging", source.bucket, source.key, source.version_id)
