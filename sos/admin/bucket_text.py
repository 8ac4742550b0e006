"""Puts a bucket's settings into words, for the command line and the console."""

from sos.admin.operations.buckets import BucketRow, FeedRow, SettingRow
from sos.base.text.durations import format_duration
from sos.base.text.times import format_time
from sos.base.text.units import format_bytes
from sos.shared.lifecycle_rule import LifecycleRule

_ENCRYPTION = {
    None: "no default",
    "bucket": "SSE-S3 by default",
    "cluster": "SSE-S3 by the cluster-wide default",
}


def settings_in(row: BucketRow) -> list[SettingRow]:
    """Describe the settings that a bucket's row holds."""
    facts = (
        ("owner", "account", row.account),
        ("quota", "quota", describe_quota(row)),
        ("versioning", "versioning", "off" if row.versioning == "never" else row.versioning),
        ("history", "snapshots", _snapshots(row)),
        ("object_lock", "object lock", "on" if row.has_object_lock else "off"),
        ("encryption", "encryption", _encryption(row)),
        ("erasure", "erasure", describe_erasure(row)),
        ("changes", "change feed", describe_feed(row.changes)),
        ("leading_slash", "keys", describe_slash(is_dropped=row.drops_leading_slash)),
        ("lifecycle_pause", "expiry pause", _pause(row)),
    )
    return [SettingRow(name, label, (text,)) for name, label, text in facts]


def _pause(row: BucketRow) -> str:
    if row.lifecycle_paused is None:
        return "none"
    if row.is_lifecycle_pause_idle:
        return "only for rules that you add; `sos lifecycle show` says why"
    return f"paused for the {row.lifecycle_paused}; `sos lifecycle show` says why"


def describe_erasure(row: BucketRow) -> str:
    if row.allows_erasure:
        return "follows the cluster's setting (`sos cluster show`)"
    return "off, except for blobs that were already encoded"


def describe_feed(feed: FeedRow) -> str:
    """Describe a change feed."""
    if not feed.keep_s:
        return "disabled"
    state = "enabled" if feed.is_enabled else "disabled"
    is_reading = {"notifications": feed.has_notifications, "listeners": feed.has_listeners}
    if readers := [reader for reader in is_reading if is_reading[reader]]:
        state += f", recording for {' and '.join(readers)}"
    return f"{state}, keeps events for {format_duration(feed.keep_s)}"


def _encryption(row: BucketRow) -> str:
    if row.default_kms_key is not None:
        return f"SSE-KMS by default, with the key {row.default_kms_key}"
    return _ENCRYPTION[row.default_encryption]


def _snapshots(row: BucketRow) -> str:
    """Describe a bucket's history."""
    text = f"{row.snapshots:,}, {format_bytes(row.retained_bytes)} retained (logical size)"
    keep_s = row.history_keep_s
    return f"{text}, keeps every state for {format_duration(keep_s)}" if keep_s else text


def describe_quota(row: BucketRow) -> str:
    """Describe each limit together with the usage that counts toward it."""
    size_bytes = row.quota.bytes
    objects = row.quota.objects
    limits = []
    if size_bytes is not None:
        limits.append(f"{format_bytes(row.bytes + row.upload_bytes)} of {format_bytes(size_bytes)}")
    if objects is not None:
        limits.append(f"{row.objects + row.versions:,} of {objects:,} objects")
    return ", ".join(limits) or "none"


def describe_slash(*, is_dropped: bool) -> str:
    return "a leading slash is dropped" if is_dropped else "a leading slash is part of the key"


def describe_scope(rule: LifecycleRule) -> str:
    parts = [f"keys that start with {rule.prefix!r}" if rule.prefix else "all keys"]
    parts += [f"tagged {key}={value}" for key, value in rule.tags]
    sizes = {"over": rule.larger_than, "under": rule.smaller_than}
    parts += [f"{word} {format_bytes(size)}" for word, size in sizes.items() if size is not None]
    return ", ".join(parts)


def describe_actions(rule: LifecycleRule) -> str:
    kept = f" beyond the newest {rule.newer_noncurrent}" if rule.newer_noncurrent else ""
    ages = {
        "objects": rule.days,
        f"old versions{kept}": rule.noncurrent_days,
        "unfinished uploads": rule.abort_days,
    }
    parts = [f"{what} after {days}d" for what, days in ages.items() if days is not None]
    if rule.date_ms is not None:
        parts.append(f"all objects from {format_time(rule.date_ms)} on")
    if rule.removes_markers:
        parts.append("delete markers without versions")
    text = ", ".join(parts) or "nothing"
    return text if rule.is_enabled else f"nothing while disabled ({text})"
