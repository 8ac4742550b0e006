"""The description of a bucket's protection, which every command that moves a bucket uses. Pure."""

from collections.abc import Mapping
from copy import replace
from typing import Final

from msgspec import Struct

from sos.base.packing import PackingError, pack, unpack
from sos.catalog.schema.fields import items
from sos.catalog.schema.later_fields import forbid_later_fields
from sos.catalog.schema.layout import Layout
from sos.catalog.schema.model import ROOT_ACCOUNT, BucketSetting, Quota, Versioning
from sos.catalog.schema.security.encryption_default import BucketEncryption

_SSE_S3: Final = BucketEncryption(has_bucket_key=False, blocks_customer_keys=False).pack()


class BucketProtection(Struct, frozen=True, kw_only=True):
    """What protects a bucket, in the ids of its cluster. It has no counters and no times."""

    bucket: str
    root_id: str = ""  # The canonical id of the cluster's root account, or "" if it is unknown.
    owner_id: str = ""  # The canonical id of the bucket's owner, or "" if it is unknown.
    versioning: Versioning = Versioning.NEVER
    # Each setting has its number instead of a ``BucketSetting``, because a newer release can send
    # settings that this one does not know.
    settings: tuple[tuple[int, bytes], ...] = ()
    has_cluster_encryption: bool = False
    is_lifecycle_paused: bool = False  # For the bucket or for its cluster.
    quota: Quota | None = None
    is_erasure_exempt: bool = False
    window_s: int = 0  # The length of the history window.
    schedule: tuple[int, int] | None = None  # The interval of snapshots, and how many are kept.
    snapshots_of: int = 0  # The bucket's id if it has snapshots, which no copy shares.
    accounts: tuple[tuple[str, str], ...] = ()  # The canonical ids that occur, and their names.
    identities: tuple[tuple[str, str], ...] = ()  # Unique ids, and their ARNs or "" if deleted.
    # The policy's references that match no caller of this cluster, and whether each is a grant.
    inactive: tuple[tuple[str, bool], ...] = ()
    # The holder and a digest of each Deny on the bucket in the policy of an identity or a key.
    identity_denies: tuple[tuple[str, bytes], ...] = ()
    identity_grants: tuple[bytes, ...] = ()  # Digests of the Allows and key limits that name it.
    unknown: tuple[str, ...] = ()  # The names of the aspects that could not be read.
    # Only for a mirror: the encoded ``FailoverFacts``. Older releases ignore this field.
    failover: bytes = b""
    # Only for a mirror: the encoded ``SessionRights``, which 0.8.0 neither sends nor keeps.
    sessions: bytes = b""
    # Only for a mirror: the names of the cluster's KMS key, if the bucket seems to use aws:kms.
    kms_key_names: tuple[str, ...] = ()
    # Only for a mirror or a restore: the bucket's store is known to run in MinIO mode.
    is_minio_mode: bool = False

    @classmethod
    def of_settings(
        cls,
        bucket: str,
        versioning: Versioning,
        documents: Mapping[BucketSetting, bytes],
        owner_id: str = "",
        root_id: str = "",
    ) -> BucketProtection:
        """Describe a bucket of another store or of an older release, which show only settings."""
        return cls(
            bucket=bucket,
            root_id=root_id,
            owner_id=owner_id,
            versioning=versioning,
            accounts=((root_id, ROOT_ACCOUNT),) if root_id else (),
            unknown=(
                *("changes", "notification", "lifecycle_pause", "quota"),
                *("erasure", "history", "identities"),
            ),
        ).with_documents(documents)

    @property
    def documents(self) -> dict[BucketSetting, bytes]:
        """The stored settings that this release knows, with the encryption that is in effect."""
        stored = dict(self.settings)
        if self.has_cluster_encryption:
            stored.setdefault(BucketSetting.ENCRYPTION.value, _SSE_S3)
        return {
            setting: stored[setting.value] for setting in BucketSetting if setting.value in stored
        }

    def with_documents(self, documents: Mapping[BucketSetting, bytes | None]) -> BucketProtection:
        """Return the description with these settings and no others."""
        stored = [(setting.value, data) for setting, data in documents.items() if data is not None]
        return replace(self, settings=tuple(sorted(stored)))

    @property
    def owner_name(self) -> str:
        """The name of the owner's account, or "" if it is unknown."""
        return dict(self.accounts).get(self.owner_id, "")

    def pack(self) -> bytes:
        later = {2: self.failover, 3: self.sessions, 4: self.kms_key_names, 5: self.is_minio_mode}
        version = max((number for number, content in later.items() if content), default=1)
        return pack(_LAYOUT.encoder(version)(self))

    @classmethod
    def unpack(cls, data: bytes) -> BucketProtection:
        """Decode a description, without the fields of newer releases. Raises: PackingError."""
        try:
            return cls(**_LAYOUT.decode(items(unpack(data))))
        except (ValueError, TypeError, LookupError) as error:
            raise PackingError("not a valid description of a bucket's protection") from error


# Clusters of different releases exchange descriptions, and share no feature level. A new field is
# therefore appended to the array, and older releases ignore it.
forbid_later_fields(BucketProtection)
_FIELDS: Final = " ".join(BucketProtection.__struct_fields__)
_LAYOUT: Final = Layout(
    BucketProtection,
    _FIELDS.replace(
        "failover sessions kms_key_names is_minio_mode",
        "v2: failover v3: sessions v4: kms_key_names v5: is_minio_mode ...",
    ),
)
