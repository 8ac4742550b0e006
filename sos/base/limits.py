"""The limits of SOS, with their units and reasons, and assertions on how they relate. Pure."""

from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB
GIB: Final = 1024 * MIB

# --- commands and the log -----------------------------------------------------------------------
# A body up to this size is stored in the log entry, so one journal fsync covers it.
INLINE_BYTES_MAX: Final = 16 * KIB
COMMAND_BYTES_MAX: Final = 2 * MIB  # A DeleteObjects of 1,000 long keys takes 1.07 MiB.
TRANSACTION_OPERATIONS_MAX: Final = 1000  # Also the limit on its conditions.
# The size of all versions that transactions may reach. Their copies take no disk space, so only
# this limit keeps the 64-bit counters from overflowing.
TOTAL_BYTES_MAX: Final = 1 << 58
ENTRY_BYTES_TARGET: Final = 1 * MIB  # Batching of commands into one log entry stops at this size.
ENTRY_BYTES_MAX: Final = ENTRY_BYTES_TARGET + COMMAND_BYTES_MAX + 64 * KIB
RAFT_BATCH_BYTES: Final = 4 * MIB  # PySyncObj mishandles an entry larger than its batch size.
FRAME_BYTES_MAX: Final = 8 * MIB  # One node-to-node frame. Checked before any allocation.
LINK_FRAME_BYTES_MAX: Final = 4 * MIB  # One frame between a gateway and its core.
PEER_UNACKED_BYTES_MAX: Final = 16 * MIB  # Unacknowledged Raft bytes in flight to one peer.
PROPOSALS_QUEUED_MAX: Final = 4096  # Proposals waiting in a core. Further ones get 503 SlowDown.
# A request's result and a deleted blob's record are kept for this many log entries.
DEDUPE_ENTRIES: Final = 1_000_000
JOURNAL_SEGMENT_BYTES: Final = 64 * MIB
# A member that lags by less than this catches up from the log.
JOURNAL_KEPT_BYTES_MIN: Final = 1 * GIB
JOURNAL_KEPT_BYTES_MAX: Final = 8 * GIB  # During a snapshot transfer, unless more is free.

# The event loop hashes up to this much itself, because a thread would cost as much as the hashing.
LOOP_HASH_BYTES_MAX: Final = 64 * KIB

# No blob write starts with less free space, because the journal and catalog share the disk.
BLOB_RESERVE_BYTES: Final = 256 * MIB

# --- time, in seconds ---------------------------------------------------------------------------
ELECTION_S_MIN: Final = 0.5
ELECTION_S_MAX: Final = 1.0
HEARTBEAT_S: Final = 0.1
LEADER_FALLBACK_S: Final = 1.5
READ_BARRIER_S_MAX: Final = 3.0  # After this, the client gets 503.
COMMIT_S_MAX: Final = 10.0  # After this, the outcome is unknown and the client gets 500.
BODY_S_MAX: Final = 6 * 3600.0
BODY_IDLE_S_MAX: Final = 20.0  # A client that is silent this long gets 400 RequestTimeout.
CLIENT_BYTES_S_MIN: Final = 1 * KIB  # A client that sends or reads more slowly than this is slow.
# A client is disconnected after being slow for this much waiting time.
CLIENT_SLOW_S_MAX: Final = 30.0
HEADERS_S_MAX: Final = 10.0
ORPHAN_AGE_S_MIN: Final = 7 * 3600.0  # Exceeds BODY_S_MAX and every other deadline.
UNLINK_DELAY_S: Final = 10.0  # A deleted blob's file is kept this long for reads in progress.
# Finds replica files that vanished unread, and files that were stored but never reported.
COMPARE_PERIOD_S: Final = 3600.0
INVENTORY_PERIOD_S_MAX: Final = 24 * 3600.0
LARGE_STORE_BLOBS: Final = 100_000  # From here on, inventory and scrub have their longest periods.
DRAIN_S_MAX: Final = 10.0  # The graceful shutdown after SIGTERM.
GATEWAY_STOP_S_MAX: Final = 7.5  # The gateways' part of DRAIN_S_MAX. The core closes in the rest.
CLOCK_SKEW_S_MAX: Final = 15 * 60.0
# A leader that is silent for longer counts as lost. A busy machine can cause shorter pauses.
LEADER_SILENT_S_MAX: Final = 5.0
PEER_CONNECT_S_MAX: Final = 1.0
PEER_DEAD_S: Final = 2.0
PEER_PING_S: Final = 0.5
# A node exits after peers have rejected it this long as a duplicate name or identity. A shorter
# conflict may be caused by its own dead connection.
PEER_CONFLICT_S_MAX: Final = 2.5 * PEER_DEAD_S
# The final syncs of a blob. Most of its data was written while it streamed.
BLOB_DURABLE_S_MAX: Final = 30.0
# How long a blob transfer between nodes may stall. Must exceed BODY_IDLE_S_MAX.
PEER_BODY_IDLE_S_MAX: Final = 30.0

RESYNC_BYTES_S: Final = 128 * MIB  # The default rate limit of each gateway.
# The cost of a blob's syncs and catalog row, expressed in bytes.
RESYNC_BLOB_BYTES: Final = 44 * KIB
RESYNC_PARALLEL: Final = 16  # Small blobs in flight to one member. They mostly wait for syncs.
# Blobs fetched from one holder in one batch, and the size limit of each.
RESYNC_BUNDLE_BLOBS: Final = 32
RESYNC_BUNDLE_BLOB_BYTES: Final = 128 * KIB
RESYNC_PARALLEL_BUNDLES: Final = 4  # Half of the batches transfer while the others are synced.
# Large blobs in flight. Few, because concurrent fetches arrive as one burst.
RESYNC_PARALLEL_LARGE: Final = 4
RESYNC_LARGE_BYTES: Final = 256 * KIB  # A blob above this size counts as large.
# Blobs in one resync job. After a crash, at most the unreported ones are fetched again.
RESYNC_BATCH_BLOBS: Final = 1024
RESYNC_BATCH_BYTES: Final = 64 * MIB
LOST_BLOBS_LISTED_MAX: Final = 100_000  # A node tracks this many blobs that no member holds.
# A catalog snapshot is synced whenever it has grown by this much. One sync of the whole file would
# delay the journal's syncs.
COPY_SYNC_BYTES: Final = 8 * MIB
SNAPSHOT_KEPT_S: Final = 600.0  # An unread catalog snapshot is removed after this time.
SNAPSHOT_COPIES_MAX: Final = 2

DISK_RESERVE_BYTES: Final = 512 * MIB  # A small disk reserves less (see ``disk_sizes``).

# The default of --scrub-bytes-s: a terabyte in 30 hours, and a small share of a slow disk's
# throughput. That suffices, because bit rot accumulates over months.
SCRUB_BYTES_S: Final = 10 * MIB
# A smaller replica counts as this size, because a seek costs as much as reading it.
SCRUB_FILE_BYTES_MIN: Final = 128 * KIB
SCRUB_PERIOD_S: Final = 24 * 3600.0  # The pause between the background passes of a small store.
SCRUB_PERIOD_S_MAX: Final = 30 * 24 * 3600.0  # From the end of one pass to the end of the next.
LARGE_SCRUB_BYTES: Final = 1024 * 1024 * MIB  # A node with this much has the longest period.
# The delay after a start, while the node catches up on its log and blobs.
SCRUB_START_S: Final = 300.0
# In an unthrottled pass, one read waits for the disk while the other is verified.
SCRUB_PARALLEL: Final = 2
# A requested pass waits for the repair of the corrupt replicas that it found.
SCRUB_REPAIR_S_MAX: Final = 90.0  # It gives up after this long without a repair.

# --- objects and requests -----------------------------------------------------------------------
BLOCK_BYTES: Final = 1 * MIB
# A blob up to this size is sent as one message. It fits one block with its encryption tags.
SMALL_BLOB_BYTES_MAX: Final = BLOCK_BYTES + KIB
OBJECT_BYTES_MAX: Final = 5 * GIB  # One PutObject (S3 API Reference, PutObject).
PARTS_MAX: Final = 10_000  # S3 User Guide, multipart upload limits.
PART_BYTES_MIN: Final = 5 * MIB  # The last part may be smaller.
MULTIPART_BYTES_MAX: Final = 50 * 1000**4  # The size of an object uploaded in parts.
# How long a retry gets the original result: of a conditional write, and of a
# CompleteMultipartUpload or AbortMultipartUpload.
INVOCATION_KEPT_MS: Final = 3600 * 1000
FINISHED_UPLOAD_MS: Final = 24 * 3600 * 1000
# The leader raises the feature level by itself once every member has run this release for so long.
DOWNGRADE_WINDOW_S: Final = 7 * 24 * 3600.0
PART_EXTENTS_MAX: Final = 1100  # A copied part of 5 GiB can span 1,025 parts of its source.
PARTS_RELEASED_MAX: Final = 256  # Parts of deleted objects released per log entry: about 5 ms.
# Uploads of deleted buckets dropped per log entry: 25 to 40 ms with one part each.
UPLOADS_DROPPED_MAX: Final = 256
# Up to this many uploads are dropped together with their bucket: about 50 ms.
UPLOADS_AT_ONCE_MAX: Final = 2000
KEY_BYTES_MAX: Final = 1024
METADATA_BYTES_MAX: Final = 2048
HEADER_BYTES_MAX: Final = 8 * KIB
REQUEST_LINE_BYTES_MAX: Final = 16 * KIB
LIST_KEYS_MAX: Final = 1000
FEED_WAIT_S_MAX: Final = 60  # One long poll of a change feed.
FEED_WAITERS_MAX: Final = 5000  # Long polls and listeners of one gateway. Further ones get 503.
DELETE_KEYS_MAX: Final = 1000
XML_BYTES_MAX: Final = 8 * MIB
XML_CONFIG_BYTES_MAX: Final = 1 * MIB
# Response blocks buffered in one gateway. Clients that do not read would otherwise exhaust memory.
STREAMED_BYTES_MAX: Final = 24 * MIB
# The most that one gateway buffers of the later slices of erasure-coded blobs.
READ_AHEAD_BYTES_MAX: Final = 64 * MIB
# Connections that wait while a gateway restarts or during a burst. A client that finds the queue
# full retries after 1, 3 and 7 seconds. Linux caps this at `net.core.somaxconn`, by default 4,096.
LISTEN_BACKLOG: Final = 4096
# Up to this much of an unread request body is discarded to keep the connection.
DRAIN_BYTES_MAX: Final = 1 * MIB

assert INLINE_BYTES_MAX < COMMAND_BYTES_MAX
assert ENTRY_BYTES_MAX < RAFT_BATCH_BYTES
assert RAFT_BATCH_BYTES < FRAME_BYTES_MAX
assert COMMAND_BYTES_MAX < LINK_FRAME_BYTES_MAX
assert ORPHAN_AGE_S_MIN > BODY_S_MAX + COMMIT_S_MAX
assert HEARTBEAT_S * 3 < ELECTION_S_MIN  # PySyncObj requires this.
assert BODY_IDLE_S_MAX < PEER_BODY_IDLE_S_MAX

# Linux's default port range for outgoing connections. Binding a listener in it fails at random.
EPHEMERAL_PORTS: Final = range(32768, 60999 + 1)

SPIN_UP_S_MAX: Final = 30.0  # A sleeping hard disk answers within this time.
