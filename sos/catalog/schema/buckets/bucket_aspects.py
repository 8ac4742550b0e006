"""Declares each setting and other aspect of a bucket, and what each move does with it. Pure.

Backup, cluster restore and rollback keep every setting. The lists at the end make bucket restore,
import, fork and mirror follow a declaration, and the comparison reports what they omit.
"""

from collections.abc import Iterable
from enum import Enum
from typing import Final

from msgspec import Struct
from msgspec.structs import force_setattr

from sos.catalog.schema.later_fields import document_level
from sos.catalog.schema.model import BucketSetting
from sos.shared.differences import Consequence


class Owner(Enum):
    """What a piece of state belongs to."""

    CLUSTER = "cluster"
    BUCKET_NAME = "bucket name"  # A later bucket of that name inherits it, unless it is removed.
    BUCKET_ID = "bucket id"


class Deletion(Enum):
    """What the deletion of a bucket does with a piece of state."""

    REMOVED = "removed"
    REFUSED = "prevents the deletion"
    KEPT = "kept"


class Treatment(Struct, frozen=True):
    """What a move does with a piece of state. ``reason`` explains an omission or a limit."""

    is_carried: bool
    reason: str


def carried(limit: str) -> Treatment:
    return Treatment(True, limit)


def omitted(reason: str) -> Treatment:
    assert reason, "an omission needs its reason"
    return Treatment(False, reason)


CARRIED: Final = carried("")


class Aspect(Struct, frozen=True, kw_only=True):
    """One aspect of a bucket. ``mirror`` describes the bucket after its promotion."""

    name: str
    title: str  # For messages and the manual.
    owner: Owner
    secret: str | None  # The field that the master key wraps.
    deletion: Deletion
    bucket_restore: Treatment
    imports: Treatment
    fork: Treatment
    mirror: Treatment
    # What it means if only the original has it, or only the copy. A comparison can be more exact.
    if_missing: Consequence = Consequence.OTHER
    if_added: Consequence = Consequence.OTHER
    remedy: str = ""
    # The remaining fields describe a setting.
    level: int = 0  # It defaults to the level of the member of ``BucketSetting``.
    selector: str = ""  # The query parameter of its S3 operations.
    in_use: bytes = b""  # A pattern that another store's document lacks if the setting is unset.
    default: bytes | None = None  # The stored document that its absence stands for.
    controls_access: bool = False  # Whether a change makes requests authorize again.

    @property
    def setting(self) -> BucketSetting | None:
        return BucketSetting.__members__.get(self.name.upper())

    def __post_init__(self) -> None:
        if self.setting is not None:
            force_setattr(self, "level", self.level or self.setting.level)
            assert self.level, f"{self.setting} needs Since with its feature level"
            assert self.selector or not self.imports.is_carried, "an import reads through S3"
            assert self.secret is None, "a setting is copied in clear: keep secrets in a table"
            is_in_bucket = (self.owner, self.deletion) == (Owner.BUCKET_ID, Deletion.REMOVED)
            assert is_in_bucket, "a setting is stored under its bucket's id, and removed with it"


_PRIVATE: Final = omitted("A fork is private.")
_WRITABLE: Final = omitted("A fork is writable.")
_NEW_BUCKET: Final = omitted("A fork starts with the settings of a new bucket.")
_BY_NAME: Final = carried("Grants to namesakes need `--allow-namesakes`.")
_FROM_SOS: Final = carried("Only from SOS.")
_WITHOUT_SNAPSHOT: Final = carried("A site that is pinned to a snapshot stays off.")
_WITHOUT_SLASHES: Final = carried(
    "Omitted where a key or a Deny of the bucket's policy begins with a slash."
)
_WEBHOOKS: Final = omitted("It names the original's webhooks.")
_OWN_FEED: Final = omitted("A feed's positions belong to one bucket.")
_OWN_PAST: Final = omitted("The copy has its own past.")
_CURRENT: Final = omitted("Only current objects are copied.")
_UNFINISHED: Final = omitted("They are not objects yet.")
_OWN_LAYOUT: Final = omitted("The target decides how it stores bytes.")
_OF_CLUSTER: Final = omitted("They belong to the cluster, and name the original.")

# Settings are stored in this order. The first two decide whether a public policy or an ACL is
# accepted, and the ACL is stored only if the settings that restrict it were.
_DECLARED: Final = (
    Aspect(
        name="public_access_block",
        title="public access block",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=CARRIED,
        imports=CARRIED,
        fork=_PRIVATE,
        mirror=CARRIED,
        if_missing=Consequence.MORE_OPEN,
        if_added=Consequence.STRICTER,
        remedy="Set it with PutPublicAccessBlock.",
        selector="publicAccessBlock",
        default=b"1111",
        controls_access=True,
    ),
    Aspect(
        name="ownership",
        title="object ownership",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=CARRIED,
        imports=CARRIED,
        fork=_PRIVATE,
        mirror=CARRIED,
        if_missing=Consequence.MORE_OPEN,
        if_added=Consequence.STRICTER,
        remedy="Set it with PutBucketOwnershipControls.",
        selector="ownershipControls",
        in_use=rb"ObjectOwnership>\s*\w",
        default=b"BucketOwnerEnforced",
        controls_access=True,
    ),
    Aspect(
        name="policy",
        title="policy",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=_BY_NAME,
        imports=_BY_NAME,
        fork=_PRIVATE,
        mirror=_BY_NAME,
        if_missing=Consequence.MORE_OPEN,
        if_added=Consequence.MORE_OPEN,
        remedy="Change the policy with PutBucketPolicy.",
        selector="policy",
        controls_access=True,
    ),
    Aspect(
        name="object_lock",
        title="object lock configuration",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=CARRIED,
        imports=CARRIED,
        fork=_WRITABLE,
        mirror=CARRIED,
        if_missing=Consequence.MORE_DELETABLE,
        if_added=Consequence.STRICTER,
        remedy="Set it with PutObjectLockConfiguration.",
        selector="object-lock",
        in_use=rb">Enabled<",
    ),
    Aspect(
        name="cors",
        title="CORS configuration",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=CARRIED,
        imports=CARRIED,
        fork=_NEW_BUCKET,
        mirror=CARRIED,
        if_missing=Consequence.STRICTER,
        remedy="Set it with PutBucketCors.",
        selector="cors",
    ),
    Aspect(
        name="website",
        title="website configuration",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=_WITHOUT_SNAPSHOT,
        imports=_WITHOUT_SNAPSHOT,
        fork=_PRIVATE,
        mirror=_WITHOUT_SNAPSHOT,
        if_missing=Consequence.STRICTER,
        remedy="Set it with `sos bucket website`.",
        selector="website",
        in_use=rb"<(IndexDocument|RedirectAllRequestsTo)>",
    ),
    Aspect(
        name="leading_slash",
        title="dropping of leading slashes",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=_WITHOUT_SLASHES,
        imports=_WITHOUT_SLASHES,
        fork=carried("Refused where a key or a Deny begins with a slash."),
        mirror=_WITHOUT_SLASHES,
        remedy="Once no key or Deny begins with one, run `sos bucket drop-leading-slash enable`.",
        selector="sos-leading-slash",
    ),
    Aspect(
        name="tagging",
        title="tag set",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=CARRIED,
        imports=CARRIED,
        fork=_NEW_BUCKET,
        mirror=CARRIED,
        remedy="Set it with PutBucketTagging.",
        selector="tagging",
    ),
    Aspect(
        name="lifecycle",
        title="lifecycle configuration",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=CARRIED,
        imports=CARRIED,
        fork=_NEW_BUCKET,
        mirror=CARRIED,
        if_missing=Consequence.STRICTER,
        if_added=Consequence.MORE_DELETABLE,
        remedy="Set it with PutBucketLifecycleConfiguration.",
        selector="lifecycle",
    ),
    Aspect(
        name="encryption",
        title="default encryption",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=CARRIED,
        imports=CARRIED,
        fork=CARRIED,
        mirror=CARRIED,
        if_missing=Consequence.MORE_OPEN,
        if_added=Consequence.STRICTER,
        remedy="Set it with PutBucketEncryption, which needs a master key.",
        selector="encryption",
        in_use=rb"<Rule>",
    ),
    Aspect(
        name="changes",
        title="change feed",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=carried("Without its events."),
        imports=_OWN_FEED,
        fork=_OWN_FEED,
        mirror=_OWN_FEED,
        remedy="Set it with `sos bucket changes enable`.",
    ),
    Aspect(
        name="notification",
        title="notification configuration",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=_WEBHOOKS,
        imports=_WEBHOOKS,
        fork=_WEBHOOKS,
        mirror=_WEBHOOKS,
        remedy="Set it with PutBucketNotificationConfiguration.",
        selector="notification",
    ),
    Aspect(
        name="acl",
        title="ACL",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=_BY_NAME,
        imports=_BY_NAME,
        fork=_PRIVATE,
        mirror=_BY_NAME,
        if_missing=Consequence.STRICTER,
        if_added=Consequence.MORE_OPEN,
        remedy="Set it with PutBucketAcl.",
        selector="acl",
        controls_access=True,
    ),
    Aspect(
        name="versioning",
        title="versioning",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=CARRIED,
        imports=CARRIED,
        fork=_NEW_BUCKET,
        mirror=CARRIED,
        remedy="Set it with PutBucketVersioning.",
    ),
    Aspect(
        name="lifecycle_pause",
        title="lifecycle pause",
        owner=Owner.BUCKET_NAME,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=carried("A restore always pauses the rules."),
        imports=_FROM_SOS,
        fork=_NEW_BUCKET,
        mirror=CARRIED,
    ),
    Aspect(
        name="quota",
        title="quota",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=CARRIED,
        imports=_FROM_SOS,
        fork=_NEW_BUCKET,
        mirror=CARRIED,
        if_added=Consequence.STRICTER,
        remedy="Set it with `sos bucket quota`.",
    ),
    Aspect(
        name="owner",
        title="owner",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=carried("If the account exists. A namesake needs `--allow-namesakes`."),
        imports=omitted("`--account` selects the owner."),
        fork=omitted("A fork belongs to its creator."),
        mirror=omitted("A new mirror belongs to the root account."),
    ),
    Aspect(
        name="erasure",
        title="exemption from erasure coding",
        owner=Owner.BUCKET_NAME,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=_OWN_LAYOUT,
        imports=_OWN_LAYOUT,
        fork=_NEW_BUCKET,
        mirror=_OWN_LAYOUT,
        remedy="Set it with `sos bucket erasure`.",
    ),
    Aspect(
        name="history",
        title="history",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REFUSED,
        bucket_restore=_OWN_PAST,
        imports=_OWN_PAST,
        fork=_OWN_PAST,
        mirror=_OWN_PAST,
        remedy="Start a new history with `sos bucket history` or `sos snapshot`.",
    ),
    Aspect(
        name="versions",
        title="noncurrent versions and delete markers",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REFUSED,
        bucket_restore=CARRIED,
        imports=CARRIED,
        fork=_CURRENT,
        mirror=_CURRENT,
    ),
    Aspect(
        name="uploads",
        title="unfinished uploads",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REMOVED,
        bucket_restore=_UNFINISHED,
        imports=_UNFINISHED,
        fork=_UNFINISHED,
        mirror=_UNFINISHED,
    ),
    Aspect(
        name="object_acls",
        title="ACLs of objects",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REFUSED,
        bucket_restore=CARRIED,
        imports=carried("Only canned ACLs."),
        fork=_PRIVATE,
        mirror=omitted("Mirrored objects are private."),
    ),
    Aspect(
        name="object_locks",
        title="retention and legal holds",
        owner=Owner.BUCKET_ID,
        secret=None,
        deletion=Deletion.REFUSED,
        bucket_restore=CARRIED,
        imports=CARRIED,
        fork=_WRITABLE,
        mirror=CARRIED,
    ),
    Aspect(
        name="object_encryption",
        title="encryption of objects",
        owner=Owner.BUCKET_ID,
        secret="encryption",  # noqa: S106 - a field's name
        deletion=Deletion.REFUSED,
        bucket_restore=CARRIED,
        imports=carried("SSE-C objects cannot be read."),
        fork=CARRIED,
        mirror=CARRIED,
    ),
    Aspect(
        name="identities",
        title="users, keys and their policies",
        owner=Owner.CLUSTER,
        secret="sealed_secret",  # noqa: S106 - a field's name
        deletion=Deletion.KEPT,
        bucket_restore=_OF_CLUSTER,
        imports=_OF_CLUSTER,
        fork=_OF_CLUSTER,
        mirror=_OF_CLUSTER,
        remedy="Add the Deny for this bucket before they get access.",
    ),
)

ASPECTS: Final = {aspect.name: aspect for aspect in _DECLARED}
SETTINGS: Final = {aspect.setting: aspect for aspect in _DECLARED if aspect.setting is not None}
assert SETTINGS.keys() == set(BucketSetting), "every bucket setting needs a declaration"

ACCESS_SETTINGS: Final = frozenset(
    setting for setting in SETTINGS if SETTINGS[setting].controls_access
)
RESTORED_SETTINGS: Final = tuple(
    setting for setting in SETTINGS if SETTINGS[setting].bucket_restore.is_carried
)
IMPORTED_SETTINGS: Final = tuple(
    setting for setting in SETTINGS if SETTINGS[setting].imports.is_carried
)
FORKED_SETTINGS: Final = tuple(setting for setting in SETTINGS if SETTINGS[setting].fork.is_carried)
MIRRORED_SETTINGS: Final = tuple(
    setting for setting in SETTINGS if SETTINGS[setting].mirror.is_carried
)
# An adopted bucket loses these at its promotion if the source has none. Object lock is permanent.
DORMANT_SETTINGS: Final = tuple(
    setting
    for setting in MIRRORED_SETTINGS
    if setting not in (*ACCESS_SETTINGS, BucketSetting.OBJECT_LOCK)
)


def documents_level(documents: Iterable[tuple[BucketSetting, bytes | None]]) -> int:
    """Return the feature level that the content of these configuration documents needs."""
    return max((document_level(document) for _, document in documents if document), default=0)
