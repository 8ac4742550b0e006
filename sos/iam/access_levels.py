"""Writes the policy for an access level, as in `--bucket B --access write`. Pure.

No level can delete a version or a snapshot, or change a setting other than a website's pin.
"""

import json
from typing import Annotated, Final, Literal

from msgspec import Meta

from sos.base.names.bucket_names import is_bucket_name
from sos.iam.errors import InvalidInput
from sos.s3.access.policy.model import ARN_PREFIX
from sos.s3.access.policy.patterns import escape_pattern
from sos.shared.grant_pairs import check_pairs
from sos.shared.iam_shapes import Text

Access = Literal["read", "write", "deploy"]
Names = Annotated[tuple[Annotated[Text, Meta(min_length=1)], ...], Meta(max_length=100)]

_INSPECT: Final = ("GetBucketLocation", "GetBucketObjectLockConfiguration", "GetBucketVersioning")
_WRITE: Final = (
    *("PutObject", "PutObjectTagging", "DeleteObject", "DeleteObjectTagging"),
    *("AbortMultipartUpload", "ListMultipartUploadParts"),
)
# A deploy key changes no tags, because a policy can depend on them.
_UPLOAD: Final = tuple(name for name in _WRITE if not name.endswith("Tagging"))
# These let a writer see what can be restored, and until when. Both cover the whole bucket, so a
# writer with prefixes gets only the first, on the condition that also limits its listings.
_PAST: Final = ("sos:ReadSnapshot", "s3:GetLifecycleConfiguration")
RESTORE_IN_PREFIX_SID: Final = "RestoreInPrefix"
# A key that could read snapshots or old versions could copy a deleted file into the next release.
_READ_PRESENT: Final = ("GetObject", "GetObjectAttributes", "GetObjectTagging")
_DEPLOY: Final = ("s3:GetBucketWebsite", "sos:CreateSnapshot", "sos:DeployWebsite")


def requested_policy(access: Access, buckets: Names, prefixes: Names) -> str:
    """Return the policy document for a new grant. Raises: InvalidInput."""
    try:
        check_pairs(buckets, prefixes)
    except ValueError as error:
        raise InvalidInput(message=f"Nothing was changed, because {error}.") from error
    return access_policy(access, buckets, prefixes, has_history=True)


def access_policy(access: Access, buckets: Names, prefixes: Names, *, has_history: bool) -> str:
    """Return the policy document. An empty tuple means no limit. Raises: InvalidInput.

    ``has_history`` matters only for the level write with prefixes.
    """
    for name in buckets:
        if not is_bucket_name(name):
            raise InvalidInput(message=f"No bucket can have the name {name!r}.")
    on_buckets = [*_INSPECT]
    on_objects = ["GetObject*"]
    listings = ["ListBucket", "ListBucketVersions"]
    if access == "deploy":
        if prefixes:
            raise InvalidInput(message="The level deploy switches a whole site: give no prefix.")
        on_objects = [*_READ_PRESENT]
        listings = ["ListBucket"]
    if not buckets:
        on_buckets.append("ListAllMyBuckets")
    if access != "read":
        on_buckets.append("CreateBucket")  # rclone and others send it before an upload.
        listings.append("ListBucketMultipartUploads")
        on_objects += _WRITE if access == "write" else _UPLOAD
    arns = [ARN_PREFIX + name for name in buckets or ("*",)]
    keys = [f"{escape_pattern(prefix)}*" for prefix in prefixes or ("",)]
    listing = _allow("List", listings, arns)
    if prefixes:
        # In "*/prefix", the wildcard for the bucket would also match the start of a key.
        if not buckets:
            raise InvalidInput(message="A prefix needs at least one bucket.")
        listing["Condition"] = {"StringLike": {"s3:prefix": keys}}
    objects = _allow("Objects", on_objects, [f"{arn}/{key}" for arn in arns for key in keys])
    statements = [_allow("Buckets", on_buckets, arns), listing, objects]
    if access == "write" and not prefixes:
        statements.append({"Sid": "Restore", "Effect": "Allow", "Action": _PAST, "Resource": arns})
    if access == "write" and prefixes and has_history:
        statements.append(listing | {"Sid": RESTORE_IN_PREFIX_SID, "Action": _PAST[:1]})
    if access == "deploy":
        statements.append({"Sid": "Deploy", "Effect": "Allow", "Action": _DEPLOY, "Resource": arns})
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def _allow(sid: str, names: list[str], resources: list[str]) -> dict[str, object]:
    actions = [f"s3:{name}" for name in names]
    return {"Sid": sid, "Effect": "Allow", "Action": actions, "Resource": resources}
