"""The managed policies that every account has. Pure."""

import json
from typing import Final

from sos.base.names.admin_actions import ADMINISTRATOR_POLICY, Admin

_READ: Final = (
    *("GetBucketLocation", "GetBucketObjectLockConfiguration", "GetBucketVersioning"),
    *("GetObject*", "ListAllMyBuckets", "ListBucket", "ListBucketVersions"),
)
_WRITE: Final = (
    *("AbortMultipartUpload", "GetBucketLocation", "ListMultipartUploadParts"),
    *("PutObject", "PutObjectTagging"),
)
_MANAGE: Final = (
    "CreateBucket",
    "DeleteObject*",
    "ListBucketMultipartUploads",
    "PutObjectVersionTagging",
)


def _allowing(sid: str, *names: str, service: str = "s3", on: str | list[str] = "*") -> str:
    actions = sorted({name if ":" in name else f"{service}:{name}" for name in names})
    statement = {"Sid": sid, "Effect": "Allow", "Action": actions, "Resource": on}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]}, indent=2)


BUILTIN_POLICIES: Final = {
    "read-only": _allowing("ReadOnly", *_READ),
    "write-only": _allowing("WriteOnly", *_WRITE),
    "read-write": _allowing("ReadWrite", *_READ, *_WRITE, *_MANAGE),
    # A plain name such as "mirror" could be that of a user's policy, or of a single sign-on group.
    "SOSMirrorAccess": _allowing("Mirror", "MirrorBucket", service="sos"),
    "SOSSnapshotReadAccess": _allowing("ReadSnapshots", *_READ, "sos:ReadSnapshot"),
    "SOSOwnKeysAccess": _allowing(
        "OwnKeys",
        *("CreateAccessKey", "DeleteAccessKey", "ListAccessKeys", "UpdateAccessKey"),
        service="iam",
        on=["arn:aws:iam::*:user/${aws:username}", "arn:aws:iam::*:user/*/${aws:username}"],
    ),
    ADMINISTRATOR_POLICY: _allowing("Administrator", *Admin, "iam:*", "s3:*", "sos:*"),
    # Configurations that were written for AWS attach these two. They also cover bucket settings.
    "AmazonS3FullAccess": _allowing("FullAccess", "*"),
    "AmazonS3ReadOnlyAccess": _allowing("ReadOnlyAccess", "Get*", "List*"),
}
