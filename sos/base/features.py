"""Feature levels: what this build can apply, and how it recognizes data from a newer one. Pure.

Each command, field and behaviour of the state machine has the level of the release that introduced
it. All members must apply the log identically, so the leader proposes no command above the
catalog's level. `sos cluster raise-level` raises that level once every member supports the new one,
and so does the leader after seven days. From then on, an older build can neither start on the
catalog nor join. Until then, the cluster can be downgraded.
Likewise, a new file or record format is written only once its level is active. See
docs/internals/formats.md, "Versions".
"""

from typing import Final

from sos.base.errors import NewerFormat

LEVEL_BASE: Final = 1  # Also the level of a release that reports none.
# Multipart uploads, versions, tags, bucket settings and restricted keys.
LEVEL_MULTIPART: Final = 2
LEVEL_ACCESS_CONTROL: Final = 3  # Accounts, access settings, lifecycle and object lock.
LEVEL_PAGED_INLINE: Final = 4  # Inline bodies are cut to fill whole catalog pages.
# Command numbers, and thus version ids, are not reused after `sos recover`.
LEVEL_RECOVERY_EPOCH: Final = 5
LEVEL_DEFERRED_CLEANUP: Final = 6  # The uploads of a deleted bucket are removed incrementally.
# Exactly-once conditional writes, storage classes, keys for objects only, root key rotation.
LEVEL_IDEMPOTENT_WRITES: Final = 7
# Bucket usage counters, quotas, access keys that expire, backups and lifecycle pauses.
# Also changes of key limits, bucket commands on behalf of an account, escapes in policy resources,
# imported versions, master keys and encrypted objects.
LEVEL_QUOTAS: Final = 8
# Transactions, renames, the change feed and event notifications.
LEVEL_TRANSACTIONS: Final = 9
# The holder index exists under every replica count, and replaces the missing-replica rows.
LEVEL_HOLDER_INDEX: Final = 10
# Users, groups, roles, policies, OpenID Connect issuers and temporary credentials.
# Also arn:minio: notification rules, and the bearer tokens of webhooks.
LEVEL_IDENTITIES: Final = 11
LEVEL_SNAPSHOTS: Final = 12  # Bucket snapshots, history windows, rollbacks and forks.
LEVEL_ERASURE: Final = 13  # Erasure coding.
LEVEL_MIRRORS: Final = 14  # Mirrors, on their source and on their target.
# Mirrors and rollbacks that carry a bucket's protection, and the cancellation of tasks.
LEVEL_PROTECTION: Final = 15
# A write commits a body that is already erasure-coded: tag 124 wraps it, and adds the fragments.
# Also an explicit `erasure-after 10m`, an issuer's options and mapped groups, and websites.
LEVEL_ENCODED_BODIES: Final = 16
LEVEL_LEADING_SLASH: Final = 17  # Buckets that drop the leading slash of keys.
LEVEL_CHECKPOINTS: Final = 18  # On rotating or slower disks, the catalog syncs at checkpoints.
LEVEL_LARGE_STORES: Final = 19  # Background work whose cost follows change, not the store's size.
# Website releases and redirects, options of issuers, creators of keys, and a mirror's rights.
LEVEL_TEAMS: Final = 20
# A trusted time, which a wrong clock does not move. Also aws:kms, queues and undo.
LEVEL_TRUSTED_TIME: Final = 21
LEVEL_SAFE_DEFAULTS: Final = 22  # All new formats of 0.10.0 share this level.
LEVEL: Final = LEVEL_SAFE_DEFAULTS  # The highest level that this build can apply.
LEVEL_SERVED_MIN: Final = LEVEL_TRUSTED_TIME  # A lower level is migrated before a node serves.
LEVEL_UNKNOWN: Final = 1 << 16  # The level of anything that this build does not recognize.

# What an upgraded cluster lacks until it has ``LEVEL``, beyond the features that are refused.
# `sos doctor` and the page on upgrades show these texts.
LIMITS_BELOW_LEVEL: Final = (
    "An undo that is under way when a default encryption or a block of SSE-C is set can still "
    "complete.",
    "An object's ACL that an import or a restore corrects counts as a client's change, so later "
    "runs neither replace nor delete that version.",
    "A rollback reports an object that was made private as more open.",
    "The deletion of a bucket, or a change of its event rules, waits for the webhooks that work, "
    "and gets 503 after 15 s. Events for a failing webhook, or from that last moment, can be "
    "dropped, and only the log reports that.",
    "UploadPartCopy, and CopyObject of a multipart object, store the bytes a second time.",
    "Listings, diffs, forks and rollbacks of a snapshot read the history of each temporary file.",
    "A change to MinIO mode lets public grants cover `aws:kms` objects, as they did in 0.9.0.",
    "A form upload is reported as `ObjectCreated:Put`.",
    "A store that returns to an earlier state reuses version ids and event ids, unless it is a "
    "single node and you run `sos rejoin --moved`.",
    "A corrected clock that was up to 90 days fast can displace scheduled snapshots.",
    "A jump of the clock that is doubted meanwhile can never be confirmed as downtime.",
)


def check_level(what: str, level: int) -> None:
    """Raise NewerFormat if this build cannot apply ``level``."""
    if level > LEVEL:
        shown = "unknown to this one" if level >= LEVEL_UNKNOWN else f"feature level {level}"
        raise NewerFormat(what, shown)


def check_version(what: str, version: object, known: int) -> None:
    """Raise NewerFormat if ``version`` is above ``known``. Verify the data's checksum first."""
    if isinstance(version, int) and version > known:
        raise NewerFormat(what, f"version {version}")
