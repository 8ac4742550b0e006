"""The classes that grew by appending fields to their arrays. Pure.

The encoder writes the shortest version that holds every field which differs from its default.
"""

from typing import Final

# For the name of each class, the first field of version 2 and, if there is one, of version 3.
APPENDED: Final[dict[str, tuple[str, ...]]] = {
    "AddMirror": ("access",),
    "BucketSnapshot": ("release",),
    "BucketTask": ("options",),
    "Buckets": ("skipped",),
    "ChangeMirror": ("access",),
    "Delivery": ("skipped",),
    "EndMirror": ("handover",),
    "Event": ("headers",),
    "GcHold": ("snapshot_index",),
    "Handover": ("inherited_denies",),
    "HolderSet": ("scheme",),
    "MirrorLease": ("reached_ms",),
    "MirrorRecord": ("access",),
    "NotificationRule": ("minio_arn",),
    "PlacementPolicy": ("erasure", "is_age_explicit"),
    "ProviderRecord": ("internal_url", "matches_policy_names"),
    "RecordDelivery": ("is_skip",),
    "Round": ("revision",),
    "SetErasureAge": ("is_explicit",),
    "SetMirrorLease": ("records_progress",),
    "StartFork": ("options",),
    "StartRollback": ("options",),
    "TimeMark": ("frozen_ms",),
    "TokenSeal": ("endings",),
    "WebhookRecord": ("has_auth_token",),
}
