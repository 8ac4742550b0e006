"""The questions before a change to a bucket loses something. None means that nothing is lost."""

from sos.admin.messages import JsonObject
from sos.admin.operations.buckets import BucketRow, FeedRow
from sos.base.text.durations import describe_duration
from sos.base.text.units import format_bytes


def shorter_history(bucket: str, listing: JsonObject | None, keep_s: int) -> str | None:
    """Return the question before the history is shortened. A ``keep_s`` of 0 turns it off.

    ``listing`` is None if the key may not read the snapshots.
    """
    kept = "may keep a longer history"
    if listing is not None:
        if not listing["history"] or listing["history"]["keep_s"] <= keep_s:
            return None
        kept = f"keeps {describe_duration(listing['history']['keep_s'])} of history"
    return f"{bucket} {kept}. {_discard('states that no snapshot holds', keep_s)}"


def shorter_feed(bucket: str, feed: FeedRow, keep_s: int) -> str | None:
    """Return the question before the feed is shortened. A ``keep_s`` of 0 disables it."""
    if not feed.keep_s or feed.keep_s <= keep_s or not (keep_s or feed.is_enabled):
        return None
    has_readers = feed.has_notifications or feed.has_listeners
    events = "events that no webhook or listener needs" if has_readers and not keep_s else "events"
    kept = describe_duration(feed.keep_s)
    return f"The change feed of {bucket} keeps {kept} of events. {_discard(events, keep_s)}"


def _discard(what: str, keep_s: int) -> str:
    if not keep_s:
        return f"Permanently discard all {what}?"
    return f"Keep only {describe_duration(keep_s)}, and permanently discard older {what}?"


def shorter_schedule(
    bucket: str, listing: JsonObject | None, every_s: int, keep: int
) -> str | None:
    """Return the question before a new schedule keeps less.

    A shorter interval also loses snapshots, because the new ones replace them sooner.
    """
    existing = "may have scheduled snapshots"
    if listing is not None:
        rows = listing["snapshots"]
        old = listing["schedule"]
        count = sum(row["name"].startswith("auto-") and not row["creator"] for row in rows)
        reaches_as_far = old and every_s * keep >= old["every_s"] * old["keep"]
        if not count or (reaches_as_far and count <= keep):
            return None
        existing = f"has {count:,} scheduled snapshot(s)"
    return (
        f"{bucket} {existing}. Take one every {describe_duration(every_s)}, and permanently delete "
        f"all but the newest {keep:,}, which cover {describe_duration(every_s * keep)}?"
    )


def deleted_bucket(row: BucketRow) -> str | None:
    """Return the question before a bucket is deleted.

    Without --force, the node refuses a bucket that has objects, versions or snapshots.
    """
    if row.objects or row.versions or row.snapshots:
        return None
    retained_bytes = row.retained_bytes
    if not row.uploads and not retained_bytes:
        return None
    return (
        f"Permanently delete {row.name} with {row.uploads:,} unfinished upload(s) of "
        f"{format_bytes(row.upload_bytes)}, and {format_bytes(retained_bytes)} of history?"
    )
