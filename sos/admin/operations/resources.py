"""How an operation declares the buckets that it touches, and its equivalent S3 actions."""

import enum
from collections.abc import Mapping
from typing import Final

from msgspec import Struct

LIST: Final = ("s3:ListBucket",)
PUT_POLICY: Final = ("s3:PutBucketPolicy",)
PUT_LIFECYCLE: Final = ("s3:PutLifecycleConfiguration",)
PUT_NOTIFICATION: Final = ("s3:PutBucketNotification",)
DELETE_OBJECTS: Final = ("s3:DeleteObject", "s3:DeleteObjectVersion")


class Lookup(enum.Enum):
    """How a request leads to its buckets. The values are the words of the reference."""

    NAME = "the bucket"
    BUCKET_OR_ALL = "the bucket, or else any bucket"
    ALL = "any bucket"
    MIRRORS = "a selected mirror"
    NEW_MIRRORS = "a bucket that it would mirror"  # For `*`, the handler asks the source.
    WEBHOOK = "a bucket that uses the webhook"
    TASK = "a bucket of the task"


class OnBuckets(Struct, frozen=True):
    """An explicit Deny of one of the actions on one of the buckets refuses an administrator."""

    lookup: Lookup
    actions: tuple[str, ...]
    if_set: Mapping[str, tuple[str, ...]] | None = None  # more actions, by field of the body

    def actions_for(self, body: object) -> tuple[str, ...]:
        actions = self.actions
        for field, more in (self.if_set or {}).items():
            if getattr(body, field):
                actions += more
        return actions
