"""The message with which a bucket restore asks who could read its result."""

from msgspec import Struct


class RestorePlan(Struct, frozen=True, kw_only=True):
    """What a bucket restore is about to do. ``PlannedCopy`` explains the last four fields."""

    protection: bytes  # The packed ``BucketProtection`` that a new bucket would get.
    into: str
    owner: str  # The canonical id of the account that gets a new bucket, or "" for root.
    lacks_owner: bool  # The root account takes the bucket of an account that the cluster lacks.
    allows_namesakes: bool
    has_original: bool  # The cluster has the original, so its present settings are the source's.
    keeps_settings: bool  # ``into`` exists, and its settings do not change.
    prefix: str
    is_of_snapshot: bool
    has_older_tags: bool
    former_denies: tuple[tuple[str, tuple[str, ...]], ...]
