"""Events that random runs must produce. A fault that never fires tests nothing."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

# With this many seeds, chance does not explain the absence of even the rarest event.
_SEEDS_MIN: Final = 500
EXPECTED: Final[tuple[str, ...]] = (
    "leader_change",
    "crash",
    "crash_inside",
    "power_loss",
    "gateway_crash",
    "connection_broken",
    "blob_dropped",
    "op_unknown",
    "walk_ended",
    "deleted_together",
    "aborted",
    "complete_too_late",
    "range_read",
    "quorum_read",
    "quorum_read_during_fault",
    "quorum_catch_up",
    "encrypted_write",
    "refused_NoMajority",
    "lost_elections",
    "blob_damaged",
    "replica_added",
    "replica_dropped",
    "surplus_unlinked",
    "read_across_drop",
    "member_drained",
    "joins_storage",
    "done_add",
    "done_promote",
    "done_demote",
    "disk_lost",
    "blob_disk_lost",
    "data_directory_lost",
    "log_damaged",
    "recovered",
    "core.catalog.compacted",
    "level_raised",
    "transferred",
    "feed_compared",
    "user_allowed",
    "upload_revoked",
    "bucket_snapshot_deleted",
    "bucket_rolled_back",
    "bucket_forked",
    "read_during_task",
    "past_read",
    "blob_encoded",
    "encoded_on_arrival",
    "arrival_fallback",
    "arrival_refused",
    "fragment_lost_before_commit",
    "blob_converted",
    "blob_decoded",
    "fragment_damaged",
    "fragment_replaced",
    "read_across_conversion",
    "encoded_as_2+1",
    "encoded_as_4+2",
    "object_expired",
    "version_expired",
    "upload_expired",
    "master_key_destroyed",
    "rotation_interrupted",
    "rewrapping_repeated",
    "put_across_rotation",
    "status_checked",
)


def missing(counts: Mapping[str, int], seeds: int) -> list[str]:
    """Return the events that should have occurred in this many seeds without pinned choices."""
    return [name for name in EXPECTED if seeds >= _SEEDS_MIN and not counts.get(name)]
