"""Tables that map a key to one record, each declared once. Pure.

A rule reads such a table with ``view.get(table, key)`` and changes it with ``PutRow`` and
``DeleteRow``. The store and the audit need no code for it. Tables whose rows maintain counters,
caches or indexes have their own write classes in ``sos.catalog.rules.view``.

When you add a table:

- List it in the docstring of ``all_tables``, which must also import the module that declares it.
- To carry a row with its bucket, also add it to ``BucketProtection``.
- Name a secret field as in ``Secret("source.secret")``. The rule that stores a new secret must
  check it with ``secret_refusal``.
- Add a sample row to ``tests/support/samples/tables.py``, and its bytes to
  ``tests/unit/golden/catalog_records.json``. If a bucket owns the table or it has a secret, also
  fill it in ``tests/unit/catalog/test_table_lives.py``.
"""

from collections.abc import Callable
from typing import Any, Final

from msgspec import Struct

from sos.base.errors import Corruption
from sos.base.packing import pack
from sos.catalog.schema import keys, lives, upload_records
from sos.catalog.schema.backups import BackupState, LifecyclePause
from sos.catalog.schema.buckets.lifecycle_progress import LifecycleProgress
from sos.catalog.schema.feed.webhooks import BucketDeliveries, WebhookNames, WebhookRecord
from sos.catalog.schema.layout import Layout
from sos.catalog.schema.model import AccountRecord, Manifest, PartRecord, UploadId
from sos.catalog.schema.numbering import Numbering
from sos.catalog.schema.records import decode_object, encode_object
from sos.catalog.schema.replicas.placement import PlacementPolicy, RebalancePass, RetirementRecord
from sos.catalog.schema.rows import RowCodec, unseal_fields
from sos.catalog.schema.security.aws_mode import AwsMode
from sos.catalog.schema.security.encryption_default import ClusterEncryption
from sos.catalog.schema.security.master_keys import MasterKeyState
from sos.catalog.schema.security.node_tls import NodeTlsRecord
from sos.catalog.schema.security.secret_fields import Secret
from sos.catalog.schema.snapshots.bucket_tasks import BucketTask, SnapshotSchedule
from sos.catalog.schema.trusted_time import TrustedTime

TABLES_BY_PREFIX: Final[dict[bytes, Table[Any, Any]]] = {}


class Table[Key, Record]:
    """A table's key prefix and its codecs. Creating a table registers it for the audit.

    ``key`` returns the bytes that follow the prefix. ``decode`` takes the database key and the
    stored value, and raises Corruption if the checksum does not match.
    """

    def __init__(
        self,
        prefix: bytes,
        key: Callable[[Key], bytes],
        encode: Callable[[Record], bytes],
        decode: Callable[[bytes, bytes], Record],
    ) -> None:
        assert prefix not in TABLES_BY_PREFIX, "the prefix is already in use"
        self.prefix = prefix
        self.life = keys.TABLES[prefix[0]].life
        self.secret = keys.TABLES[prefix[0]].secret
        self._key = key
        self.encode = encode
        self.decode = decode
        TABLES_BY_PREFIX[prefix] = self

    def row_key(self, key: Key) -> bytes:
        """Return the database key of a row."""
        return self.prefix + self._key(key)


def declare_table[Record, Key](
    number: int,
    name: str,
    record_type: type[Record],
    life: lives.Life,
    *,
    secret: Secret | None,
    tag: int,
    key: Callable[[Key], bytes],
) -> Table[Key, Record]:
    """Declare a table whose rows are ``[tag, version, fields of record_type...]``."""
    layout = Layout(record_type)
    to_array = layout.record_encoder(tag)
    lengths = layout.lengths()

    def decode(row_key: bytes, stored: bytes) -> Record:
        array = unseal_fields(row_key, stored, tag, *lengths)
        try:
            return record_type(**layout.decode(array[2:]))
        except (ValueError, TypeError, LookupError) as error:
            raise Corruption(f"{keys.describe(row_key)}: {error}") from error

    prefix = keys.table_prefix(number, name, life, secret=secret)
    codec = RowCodec(record_type, tag, lambda record: pack(to_array(record)), decode)
    return Table(prefix, key, codec.encode, codec.decode)


def id_key(number: int) -> bytes:
    return number.to_bytes(8, "big")


def state_key(_: None) -> bytes:
    """Return the key of a table's only row."""
    return b"state"


# The key is the 12-digit ``account_number``, so no two accounts can have the same number.
ACCOUNTS: Final[Table[str, AccountRecord]] = declare_table(
    0x42, "accounts", AccountRecord, lives.IDENTITIES, secret=None, tag=73, key=str.encode
)


class PartBytes(Struct, frozen=True):
    """The total size of some parts of unfinished uploads. A total of zero has no row."""

    size_bytes: int


# The counters of ``sos.catalog.store.writing.part_counter``, by upload id and by bucket id.
UPLOAD_PART_BYTES: Final[Table[UploadId, PartBytes]] = declare_table(
    0x68, "upload_part_bytes", PartBytes, lives.UPLOADS, secret=None, tag=76, key=bytes
)
BUCKET_PART_BYTES: Final[Table[int, PartBytes]] = declare_table(
    0x69, "bucket_part_bytes", PartBytes, lives.UPLOADS, secret=None, tag=77, key=id_key
)


class ManifestReferences(Struct, frozen=True):
    """The number of versions that share the parts of an upload. A count of one has no row."""

    count: int


MANIFEST_REFERENCES: Final[Table[UploadId, ManifestReferences]] = declare_table(
    0x70, "manifest_references", ManifestReferences, lives.BODIES, secret=None, tag=110, key=bytes
)

# This table has at most one row.
BACKUPS: Final[Table[None, BackupState]] = declare_table(
    0x44, "backups", BackupState, lives.LOCAL, secret=None, tag=80, key=state_key
)
# The key is the name of a bucket, or ``WHOLE_CLUSTER``.
LIFECYCLE_PAUSES: Final[Table[str, LifecyclePause]] = declare_table(
    0x45, "lifecycle_pauses", LifecyclePause, lives.PAUSE, secret=None, tag=81, key=str.encode
)
WHOLE_CLUSTER: Final = ""
LIFECYCLE_SCANS: Final[Table[str, LifecycleProgress]] = declare_table(
    0x47, "lifecycle_scans", LifecycleProgress, lives.SCAN, secret=None, tag=83, key=str.encode
)


class Conversion(Struct, frozen=True):
    """The log ``index`` at which a bucket's conversion from a volume of MinIO was recorded."""

    index: int  # It includes ``Position.skipped``, as the numbers of the converted keys do.


# The key is a bucket's name. The row outlives the bucket, which a backup can bring back.
CONVERSIONS: Final[Table[str, Conversion]] = declare_table(
    0x48, "conversions", Conversion, lives.BOOKKEEPING, secret=None, tag=84, key=str.encode
)
# This table has one row from ``LEVEL_TRUSTED_TIME`` on.
TRUSTED_TIME: Final[Table[None, TrustedTime]] = declare_table(
    0x49, "trusted_time", TrustedTime, lives.BOOKKEEPING, secret=None, tag=85, key=state_key
)
# This table has one row once the leader has skipped numbers.
NUMBERING: Final[Table[None, Numbering]] = declare_table(
    0x5A, "numbering", Numbering, lives.BOOKKEEPING, secret=None, tag=252, key=state_key
)
# This table has one row once the store has run in AWS mode with a master key.
AWS_MODE: Final[Table[None, AwsMode]] = declare_table(
    0x5B, "aws_mode", AwsMode, lives.BOOKKEEPING, secret=None, tag=253, key=state_key
)
# This table has a row while SSE-S3 is the default in every bucket.
CLUSTER_ENCRYPTION: Final[Table[None, ClusterEncryption]] = declare_table(
    0x56,
    "cluster_encryption",
    ClusterEncryption,
    lives.ENCRYPTION,
    secret=None,
    tag=97,
    key=lambda _: b"default",
)

# This table has one row once the cluster has adopted a master key.
MASTER_KEYS: Final[Table[None, MasterKeyState]] = declare_table(
    0x4B, "master_keys", MasterKeyState, lives.BOOKKEEPING, secret=None, tag=91, key=state_key
)

# This table has one row once the cluster requires TLS between nodes.
NODE_TLS: Final[Table[None, NodeTlsRecord]] = declare_table(
    0x4E, "node_tls", NodeTlsRecord, lives.LOCAL, secret=None, tag=94, key=state_key
)

# The key is the webhook's name. The one row of the second table lists the keys of the first.
WEBHOOKS: Final[Table[str, WebhookRecord]] = declare_table(
    0x78,
    "webhooks",
    WebhookRecord,
    lives.WEBHOOKS,
    secret=Secret("target"),
    tag=150,
    key=str.encode,
)
WEBHOOK_NAMES: Final[Table[None, WebhookNames]] = declare_table(
    0x79, "webhook_names", WebhookNames, lives.LOCAL, secret=None, tag=151, key=lambda _: b"names"
)

# The key is the name of a bucket. A name without rules or waiting events has no row.
DELIVERIES: Final[Table[str, BucketDeliveries]] = declare_table(
    0x7C, "deliveries", BucketDeliveries, lives.DELIVERIES, secret=None, tag=160, key=str.encode
)

# This table has one row once the operator has changed the policy.
PLACEMENT: Final[Table[None, PlacementPolicy]] = declare_table(
    0x80,
    "placement",
    PlacementPolicy,
    lives.PLACEMENT,
    secret=None,
    tag=170,
    key=lambda _: b"policy",
)
RETIREMENTS: Final[Table[str, RetirementRecord]] = declare_table(
    0x81, "retirements", RetirementRecord, lives.LOCAL, secret=None, tag=171, key=str.encode
)
# This table has one row once the first rebalancing pass has begun.
REBALANCE_PASS: Final[Table[None, RebalancePass]] = declare_table(
    0x8C, "rebalance_pass", RebalancePass, lives.LOCAL, secret=None, tag=200, key=state_key
)

# The key is the name of the task's target, which reserves the name of a fork.
RUNNING_TASKS: Final[Table[str, BucketTask]] = declare_table(
    0xB0, "running_tasks", BucketTask, lives.TASK, secret=None, tag=230, key=str.encode
)
FINISHED_TASKS: Final[Table[int, BucketTask]] = declare_table(
    0xB1, "finished_tasks", BucketTask, lives.BOOKKEEPING, secret=None, tag=231, key=id_key
)
# The key is the name of a bucket.
SCHEDULES: Final[Table[str, SnapshotSchedule]] = declare_table(
    0xB2,
    "snapshot_schedules",
    SnapshotSchedule,
    lives.SCHEDULE,
    secret=None,
    tag=232,
    key=str.encode,
)

# These two tables have compact released encodings that cannot be derived from the record type.
PARTS: Final[Table[tuple[UploadId, int], PartRecord]] = Table(
    keys.PART,
    lambda key: keys.part_key(*key)[keys.PREFIX_BYTES :],
    upload_records.encode_part,
    upload_records.decode_part,
)
MANIFESTS: Final[Table[UploadId, Manifest]] = Table(
    keys.MANIFEST, bytes, upload_records.encode_manifest, upload_records.decode_manifest
)
# Rules have write classes for these tables. The codecs serve the code that visits every record.
Table(keys.UPLOAD, bytes, upload_records.encode_upload, upload_records.decode_upload)
for _prefix in (*keys.OBJECTS, keys.VERSION):
    Table(_prefix, bytes, encode_object, decode_object)
