"""What a mirror's source sends to its target. See ``sos.s3.routing.operations.mirror``. Pure.

``encode`` and ``decode`` of ``sos.service.ingest.messages`` convert these messages.
"""

from typing import Final, NamedTuple

from msgspec import Struct, field

from sos.base.crypto.cipher import derive
from sos.base.crypto.key_wrapping import MasterKey
from sos.base.features import LEVEL_TRUSTED_TIME
from sos.base.limits import MIB
from sos.catalog.schema.model import Versioning
from sos.service.ingest.messages import NewVersion, Setting

CONTENT_TYPE: Final = "application/vnd.sos.mirror.v1"  # Other stores ignore an unknown query.
MESSAGE_BYTES_MAX: Final = 16 * MIB
WAIT_S_MAX: Final = 20
# The feature level whose forms the messages have. Both sites must support it.
PROTOCOL_LEVEL: Final = LEVEL_TRUSTED_TIME


class Entry(Struct, frozen=True, kw_only=True):
    """The state of a key. Versions with the same ``origin`` have the same stored bytes."""

    key: str
    version: NewVersion | None  # None if the key was deleted.
    data: bytes | None = None  # The stored bytes, if they travel in the page.
    crc64: bytes = b""  # The CRC64NVME of the stored bytes, if they are ciphertext.


class Page(Struct, frozen=True, kw_only=True):
    """Some entries, or none. ``cursor`` is None in the last page."""

    entries: tuple[Entry, ...]
    cursor: str | None


class Description(Struct, frozen=True, kw_only=True):
    """What a source says about a bucket besides its objects."""

    protection: bytes  # A packed ``BucketProtection``.
    users: tuple[str, ...] | None  # Such as "user alice". None if the caller may not know them.
    omitted: tuple[str, ...]  # The aspects that the bucket has, and that the round does not carry.
    has_clear_objects: bool = False  # A short search has found an unencrypted object.
    # ``Round.revision`` at the time of this description. In a stored state, "" says that the mirror
    # was paused afterwards.
    revision: str = ""


class Rule(NamedTuple):
    """What a statement or a key's limit says about one bucket.

    A Deny without actions carries a digest of the holder's Denies on the KMS key.
    """

    is_deny: bool
    actions: bytes  # A little-endian set of bits, which index ``SourceRights.actions``.
    keys: tuple[str, ...]  # Patterns of object keys or of listed prefixes.
    is_inverted: bool  # The rule covers the keys that match no pattern.
    conditions: tuple[bytes, ...]  # Digests.


Layers = tuple[tuple[Rule, ...], ...]  # Each layer must allow a request, and none may deny it.


class HolderRights(NamedTuple):
    """An enabled user, role or key, under its ``holder_digest``."""

    digest: bytes
    expires_ms: int
    layers: Layers


class SourceRights(Struct, frozen=True, kw_only=True):
    """The users, roles and keys of the account that owns the source's bucket."""

    actions: tuple[str, ...]
    holders: tuple[HolderRights, ...]
    revoked: tuple[bytes, ...]  # The digests of disabled and deleted holders.
    is_complete: bool  # Whether ``holders`` has every enabled one, except the root key.


class GroupRights(NamedTuple):
    """What a person gets whose claim names only ``group``. The group "" is everyone."""

    group: str
    rules: tuple[Rule, ...]
    mapped_policies: tuple[str, ...]  # Their names. Empty if only a policy's name gives rights.


class SignOnRights(NamedTuple):
    """An issuer through which people sign in, with the groups that get a policy."""

    issuer: str  # Its URL without the scheme.
    policy_claim: str
    groups: tuple[GroupRights, ...]


class TrusteeRights(NamedTuple):
    """A user, key or issuer that may assume a role. Its rules have one action."""

    digest: bytes
    label: str  # Such as "user alice".
    layers: Layers


class RoleTrust(NamedTuple):
    """The users, keys and issuers that may assume a role."""

    digest: bytes
    trustees: tuple[TrusteeRights, ...]


class SessionRights(Struct, frozen=True, kw_only=True):
    """Who gets a session in the owner's account. Travels in ``BucketProtection.sessions``."""

    issuers: tuple[bytes, ...]  # The digests of all issuers.
    sign_ons: tuple[SignOnRights, ...]
    has_all_groups: bool
    roles: tuple[RoleTrust, ...]  # A role with too many trustees is left out as a whole.


class Overlap(Struct, frozen=True, kw_only=True):
    """Digests of what the target has, and its source has or had."""

    holders: tuple[bytes, ...] = ()
    own_denies: tuple[bytes, ...] = ()  # In the policy that the mirror's bucket stores.
    former_denies: tuple[bytes, ...] = ()  # In the policy that was set aside.


class FailoverFacts(Struct, frozen=True, kw_only=True):
    """What a failover needs to know. Travels in ``BucketProtection.failover``."""

    rights: SourceRights | None = None  # None if the caller may not know the users.
    inherited_denies: tuple[bytes, ...] = ()  # What the source took from its own former source.
    overlap: Overlap = field(default_factory=Overlap)  # The target replaces this.


class Round(Struct, frozen=True, kw_only=True):
    """A snapshot that holds every write that the source acknowledged before ``time_ms``."""

    lineage: str  # Changes with a reinstall, a recovery, a restore, or a new bucket of this name.
    snapshot: int  # Equals the request's base if no object has changed. 0 for x-describe.
    time_ms: int
    changes: Page | None  # The first page of differences, or None if the source lacks the base.
    versioning: Versioning
    settings: tuple[Setting, ...]  # Empty. The description has the settings.
    revision: str = ""  # A digest of the bucket's protection.
    # None if the revision is the request's.
    description: Description | None = None


class RangeDigest(Struct, frozen=True, kw_only=True):
    """The digest of one range of an object's stored bytes."""

    sha256: bytes


class Buckets(Struct, frozen=True, kw_only=True):
    """The buckets that the caller may mirror."""

    cluster: str  # Lets a cluster recognize itself.
    names: tuple[str, ...]
    empty: tuple[str, ...] = ()
    # The buckets that are mirrors, each with its source's cluster, or "" during the first copy.
    mirrors: tuple[tuple[str, str], ...] = ()
    # The other buckets that the caller may know, each with the reason. An older source sends None.
    skipped: tuple[tuple[str, str], ...] | None = None
    is_root_key: bool = False

    def names_for(self, cluster: str) -> list[str]:
        """Return the names without the mirrors that may follow ``cluster`` itself."""
        upstream = dict(self.mirrors)
        return [name for name in self.names if upstream.get(name) not in (cluster, "")]


class Facts(Struct, frozen=True, kw_only=True):
    """What `sos mirror verify` compares of an object. Its report shows the names of the fields."""

    key: str
    size: int
    etag: str
    time: int
    content: bytes  # The CRC64NVME of the stored bytes. The fields below are digests.
    checksum: bytes
    parts: bytes
    metadata: bytes
    tags: bytes
    lock: bytes
    encryption: bytes  # Empty for an object in clear.


class Inventory(Struct, frozen=True, kw_only=True):
    """The current objects up to the key ``cursor``, which is None in the last page."""

    objects: tuple[Facts, ...]
    cursor: str | None


def sealing_key(secret_key: str) -> MasterKey:
    """Return the key that wraps SSE-S3 data keys for the holder of an access key's secret."""
    return MasterKey(derive(secret_key.encode(), b"sos mirror data keys"))
