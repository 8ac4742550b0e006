"""The lists that follow from the declarations of all tables. Pure.

This module imports every module that declares a table, so no list depends on the order of imports.

The tables are listed below as "name (key): value".

- ``meta`` (name): Applied index, totals, digests, format, formation record, member list, last 1,000
  removed incarnations, feature level, root key, position of the part backfill.
- ``buckets`` (name): Id, owner, counters, versioning state, access epoch, quota. Version 4 adds the
  history and the switch.
- ``bucket_settings`` (bucket id, kind): A configuration document. Apply reads lifecycle, object
  lock, encryption, the change feed and notifications.
- ``objects``, ``objects_deep`` (bucket id, S3 key): The current version: size, ETag, checksum,
  headers, blob or parts, tags, ACL, lock, wrapped data key, and the origin of an imported version.
- ``versions`` (bucket id, key hash, inverted version number): A noncurrent version.
- ``uploads`` (upload id): A multipart upload in progress.
- ``uploads_of``, ``uploads_of_deep`` (bucket id, S3 key): The key's uploads in order of creation.
- ``parts`` (upload id, part number): Size, checksums, body and salt of a part, also after
  completion.
- ``upload_part_bytes``, ``bucket_part_bytes`` (upload id; bucket id): The counted bytes in the
  parts of unfinished uploads.
- ``manifests`` (upload id): An object's part numbers and end offsets.
- ``manifest_references`` (upload id): The number of versions that share a manifest, if above table.
- ``finished_uploads`` (upload id): The outcome, kept for a day.
- ``releasing``, ``abandoned`` (upload id; bucket id): Unreferenced parts, and a deleted bucket's
  uploads. Each log entry removes 256.
- ``blobs`` (blob id): Size, CRC, reference count, holders. Version 2 adds the scheme, the
  fragments, the parent and the opt-out mark.
- ``inline_bodies`` (blob id; from level 4 also the bytes that would start another page): Reference
  count, body.
- ``owed`` (node, blob id): The size of a missing replica. Empty while ``replicas`` is a number, and
  at level 10 once the holder index is complete.
- ``holder_index`` (one row): Whether ``replicas`` is a number, and the backfill position of the
  holder index.
- ``holder_sets`` (digest of the holders and any scheme): The holders, the scheme, and the number
  and size of their blobs.
- ``blobs_by_holders`` (the same digest, blob id): Nothing.
- ``encodable`` (one row): The totals, the size limit and the backfill position of
  ``encodable_blobs``.
- ``encodable_blobs`` (blob id): Nothing.
- ``age_marks`` (one row): Up to 32 pairs of a wall time and a log index, which tell the age of a
  blob.
- ``inherited_denies`` (bucket name): Digests of the Denies that it took from its mirror's source.
- ``deleted_holders`` (account): Digests of the names of its last deleted users, roles and keys.
- ``exempt_buckets`` (bucket name): The index at which it opted out of erasure coding.
- ``dropped`` (node, blob id): The index at which a replica was dropped.
- ``drop_progress`` (node): Its round, and the highest index among the ``dropped`` rows that it has
  cleared.
- ``forgotten``, ``tombstones`` (index, blob id): Blobs to unlink; ids that must not be reused.
- ``members`` (node): Last report number, totals of missing replicas.
- ``accounts`` (account number): Canonical id, name.
- ``access_keys`` (key id): Secret (wrapped if there is a master key), account, restrictions. A
  managed key adds its incarnation, user, state and policy.
- ``identities`` (unique id): A user, group or role: account, name, policies, groups, revision.
- ``policies`` (unique id): A managed policy and its versions.
- ``oidc_providers`` (unique id): URL, audiences, CA certificate, and sign-in settings with the
  wrapped client secret.
- ``token_seals`` (number): A wrapped secret that seals session tokens.
- ``identity_index`` (scope, name or id): The id of a record, by name, group, attached policy or
  owning user.
- ``identity_state`` (one row): The identity epoch.
- ``master_keys`` (one row): The ids of the master keys, and the progress of rewrapping.
- ``backups`` (one row): The GC holds; time, index and size of the last backup.
- ``lifecycle_pauses`` (bucket name, or empty for the cluster): Reason, start time.
- ``lifecycle_scans`` (bucket name): The day and position of a large bucket's last scan.
- ``conversions`` (bucket name): The index at which its conversion from MinIO was recorded.
- ``trusted_time`` (one row): A time that has certainly been reached, the jumps of the clock that
  are not accepted yet, and the periods in which writes got wrong dates.
- ``bucket_snapshots``, ``bucket_snapshot_order`` (alias; bucket id, number, name): A bucket
  snapshot: name, number, times, creator.
- ``running_tasks`` (name of the target bucket): The phase, cursor and counters of a rollback, fork
  or mirror's round.
- ``finished_tasks`` (task id): The same record, with the outcome.
- ``mirror_leases`` (bucket id): On a source: each mirror's lease, and the numbers of its snapshots.
- ``mirrors`` (bucket name, or ``*``): A mirror: its source, wrapped secret, base, open round and
  finding.
- ``mirror_bodies`` (mirror or round id, body identity, key hash): A key that has this body.
- ``mirror_leftovers`` (mirror or round id): The staging bucket, if any, to delete with that id's
  ``mirror_bodies``.
- ``snapshot_schedules`` (bucket name): The interval, the number to keep, and the next time.
- ``history_images`` (bucket id, key hash, number): A before-image, encoded like a current version.
- ``history_log`` (bucket id, number, key hash): Its S3 key and span.
- ``history_keys``, ``history_keys_deep`` (bucket id, S3 key): The number of the key's newest
  before-image. Version 2 adds the number at which the key was created.
- ``history_blocks`` (bucket id, number): A summary of consecutive rows of ``history_log``. From
  level 22.
- ``history_marks`` (bucket id, window, second): The number of the state at the start of that
  second.
- ``history_last_tags`` (bucket id, digests of key and ETag, number): The later tags of the object
  in a before-image. From level 15.
- ``history_trims`` (bucket id, number): A range of ``history_log`` to trim, and a cursor.
- ``histories`` (bucket id): The name of a bucket that has history rows.
- ``feeds`` (bucket id): The bucket's name, and the floor of its change feed.
- ``events`` (bucket id, command number, ordinal): Cause, S3 key, version, ETag, size, time, access
  key, and the current version afterwards. Version 2 adds the headers.
- ``requests``, ``requests_of_entry`` (request id; index): Results for deduplication.
- ``invocations``, ``invocations_by_expiry`` (fingerprint; expiry time): Results of conditional
  writes and transactions, kept for an hour.
- ``digests`` (index): The digest chain at the last 64 multiples of 1,024.
- ``numbering`` (one row): How many numbers were skipped to keep up with the clock.
- ``aws_mode`` (one row): The store has run in AWS mode with a master key.
- ``cluster_encryption`` (one row): The cluster's default encryption.
- ``node_tls`` (one row): The number and phase of a key rotation. It exists once TLS is required.
- ``webhooks``, ``webhook_names`` (name; one row): A webhook; the names of all webhooks.
- ``deliveries`` (bucket name): Each webhook's position in the feed, last error and gaps,
  and the former rules whose events wait. The empty name has the losses of ended deliveries.
- ``placement`` (one row): The placement policy.
- ``retirements`` (node): The intent to retire a drive.
- ``rebalance_pass`` (one row): The position of the rebalancing pass.
"""

from typing import Final

from sos.catalog.schema import keys, records
from sos.catalog.schema.buckets.bucket_aspects import Deletion
from sos.catalog.schema.feed import change_tables  # noqa: F401
from sos.catalog.schema.mirroring import mirror_tables  # noqa: F401
from sos.catalog.schema.replicas import drop_tables, erasure_tables, holder_sets  # noqa: F401
from sos.catalog.schema.security import identity_tables  # noqa: F401
from sos.catalog.schema.security.secret_fields import DATA_KEY
from sos.catalog.schema.tables import TABLES_BY_PREFIX

ALL_TABLES: Final = tuple(keys.TABLES[number] for number in sorted(keys.TABLES))

# Each record of these tables references its body.
OBJECT_TABLES: Final = tuple(
    sorted(
        table.prefix for table in TABLES_BY_PREFIX.values() if table.decode is records.decode_object
    )
)
SECRETS: Final = {table.prefix: table.secret for table in ALL_TABLES if table.secret is not None}
assert SECRETS.keys() <= TABLES_BY_PREFIX.keys(), "a rotation needs the codecs of a ``Table``"
# The secrets of these tables are unencrypted if they predate the master key.
CREDENTIAL_TABLES: Final = tuple(prefix for prefix in SECRETS if SECRETS[prefix] is not DATA_KEY)

NOT_RESTORED: Final = tuple(
    table.prefix for table in ALL_TABLES if not table.life.restore.is_carried
)
# The order of the deletions enters the chain digest, so it must stay descending.
REMOVED_WITH_BUCKET: Final = tuple(
    TABLES_BY_PREFIX[table.prefix]
    for table in reversed(ALL_TABLES)
    if table.life.deletion is Deletion.REMOVED and not table.life.removed_by
)
