"""The records of users, groups, roles, policies, issuers and token seals, and their command. Pure.

Records refer to each other by unique ids, which are random and never reused. A reference to a
deleted record grants nothing. Policies are stored as text. Secrets are wrapped by the master key,
or have the key id "" in a cluster without one. See docs/internals/catalog.md, "Identities".
"""

import re
from typing import Annotated, Final, NamedTuple

from msgspec import Struct

from sos.base.crypto.key_wrapping import WrappedKey
from sos.base.features import LEVEL_TRUSTED_TIME
from sos.base.names.admin_actions import ADMINISTRATOR_POLICY
from sos.catalog.schema.fields import Codec, account_id, refuse, text
from sos.catalog.schema.model import AccessKeyId, AccessKeyRecord, AccountId
from sos.shared.since import Since, StoredEnum

NAME_BYTES_MAX: Final = 300  # Names and issuer URLs are parts of database keys.
# These built-in policies reserve no name, because a policy from before level 16 can have it.
LEVEL_16_POLICIES: Final = frozenset(
    {ADMINISTRATOR_POLICY, "SOSOwnKeysAccess", "SOSSnapshotReadAccess"}
)
_ID: Final = re.compile(r"[!-~]{1,128}")


def unique_id_from(item: object) -> str:
    if not _ID.fullmatch(text(item)):
        raise refuse("id")
    return text(item)


def _name(item: object) -> str:
    if not 0 < len(text(item).encode()) <= NAME_BYTES_MAX:
        raise refuse("name")
    return text(item)


def account_or_root(item: object) -> AccountId:
    return AccountId("") if item == "" else account_id(item)


_Id = Annotated[str, Codec(unique_id_from)]
_Name = Annotated[str, Codec(_name)]
_Account = Annotated[AccountId, Codec(account_or_root)]  # "" is the root account.


class IdentityKind(StoredEnum):
    USER = 1
    GROUP = 2
    ROLE = 3


class IdentityRecord(Struct, frozen=True, kw_only=True):
    """A user, a group or a role. Its name is unique for its account and kind, ignoring case."""

    unique_id: _Id
    kind: IdentityKind
    account: _Account
    name: _Name
    created_ms: int
    path: str = "/"
    description: str = ""
    enabled: bool = True
    tags: tuple[tuple[str, str], ...] = ()
    inline_policies: tuple[tuple[str, str], ...] = ()  # Pairs of name and document.
    attached_policies: tuple[_Id, ...] = ()  # A built-in policy has an id, but no record.
    groups: tuple[_Id, ...] = ()  # Only a user has groups.
    trust_policy: str = ""  # Only a role uses this field and the next.
    max_session_s: int = 3600
    revision: int = 0  # Apply counts the changes.


class PolicyVersion(Struct, frozen=True, kw_only=True):
    number: int
    document: str
    created_ms: int


class PolicyRecord(Struct, frozen=True, kw_only=True):
    """A managed policy. Its name is unique in its account, ignoring case."""

    unique_id: _Id
    account: _Account
    name: _Name
    created_ms: int
    versions: tuple[PolicyVersion, ...]
    default_version: int = 1
    last_version: int = 1  # The highest number ever given, so that none is reused.
    path: str = "/"
    description: str = ""
    tags: tuple[tuple[str, str], ...] = ()

    @property
    def document(self) -> str:
        """The document that is in force."""
        return next(
            version.document for version in self.versions if version.number == self.default_version
        )


class SignInSettings(Struct, frozen=True, kw_only=True):
    """How people sign in to the console through an issuer."""

    client_id: str
    client_secret: WrappedKey | None = None  # None for a public client.
    scopes: tuple[str, ...] = ()
    policy_claim: str = "policy"
    display_name: str = ""


class ProviderRecord(Struct, frozen=True, kw_only=True):
    """An OpenID Connect issuer. It belongs to the whole cluster."""

    unique_id: _Id
    url: _Name
    created_ms: int
    audiences: tuple[str, ...] = ()
    thumbprints: tuple[str, ...] = ()
    ca_certificate: str = ""  # PEM.
    sign_in: SignInSettings | None = None
    tags: tuple[tuple[str, str], ...] = ()
    internal_url: str = ""  # Where nodes reach the issuer.
    keys: str = ""  # A JWK set that replaces the published one.
    allows_http: bool = False
    accepts_azp: bool = False
    # Each group with the ids of the policies that its members get when they sign in.
    grants: tuple[tuple[str, tuple[str, ...]], ...] = ()
    # Whether a name in the claim also selects the policy of that name.
    matches_policy_names: bool = True
    # If this is set, SOS chooses the issuer's default scopes, and reads a claim that is an object.
    # Both reveal more groups. An issuer from before level 20 therefore does neither, because an
    # upgrade must not grant a right.
    has_level_20_defaults: bool = False

    @property
    def name(self) -> str:
        return provider_name(self.url)

    @property
    def mapped_policy_ids(self) -> set[str]:
        return {policy_id for _, policy_ids in self.grants for policy_id in policy_ids}


def provider_name(url: str) -> str:
    """Return an issuer's URL without its scheme, as ARNs and condition keys have it."""
    return url.removeprefix("https://").removeprefix("http://")


class SessionEnding(NamedTuple):
    """An administrator has ended the sessions that one person had."""

    owner_id: str  # The unique id of a user or an issuer.
    subject: str  # At an issuer: a subject, an e-mail address or a user name.
    ended_ms: int  # Always later than that of the previous ending, even if the clock went back.


class FormerGrant(NamedTuple):
    """The policies that an issuer's group got at sign-ins before ``changed_ms``."""

    provider_id: str
    group: str
    policy_ids: tuple[str, ...]  # Empty if any group may have had any policy.
    changed_ms: int


class TokenSeal(Struct, frozen=True, kw_only=True):
    """A secret that seals session tokens. New tokens use the seal with the highest number."""

    number: int
    secret: WrappedKey
    created_ms: int
    # Only the newest seal has these, oldest first. They apply to the tokens of all seals.
    endings: tuple[SessionEnding, ...] = ()
    former_grants: Annotated[tuple[FormerGrant, ...], Since(LEVEL_TRUSTED_TIME)] = ()

    @property
    def unique_id(self) -> str:
        return f"{self.number:019d}"


class IdentityState(Struct, frozen=True, kw_only=True):
    """``epoch`` counts the commands that edited or deleted a group, policy, issuer or seal."""

    epoch: int = 0


class IndexEntry(Struct, frozen=True):
    """A row of the index that apply derives from the records."""

    target: str  # A unique id, or the id of an access key.


AnyRecord = IdentityRecord | PolicyRecord | ProviderRecord | TokenSeal | AccessKeyRecord


def id_of(record: AnyRecord) -> str:
    """Return the key of a record in its table."""
    return record.access_key if isinstance(record, AccessKeyRecord) else record.unique_id


# --- the command ----------------------------------------------------------------------------------
def stored_id(item: object) -> str:
    """An id or an access key, which has spaces if it is the name of such a user."""
    unique_id_from(text(item).replace(" ", "_"))
    return text(item)


class SeenRows(NamedTuple):
    """A digest of the rows whose database keys are at least ``start`` and below ``end``."""

    start: bytes
    end: bytes
    digest: bytes


class DeletedRow(NamedTuple):
    table: bytes  # The table's prefix.
    key: Annotated[str, Codec(stored_id)]


class ChangeIdentities(Struct, frozen=True, kw_only=True):
    """Store and delete records atomically, unless the rows that its author has ``seen`` changed.

    ``IdentityDraft`` builds this command. ``access_key`` is the author's signer id.
    """

    access_key: AccessKeyId
    seen: tuple[SeenRows, ...] = ()
    identities: tuple[IdentityRecord, ...] = ()
    policies: tuple[PolicyRecord, ...] = ()
    providers: tuple[ProviderRecord, ...] = ()
    seals: tuple[TokenSeal, ...] = ()
    keys: tuple[AccessKeyRecord, ...] = ()
    deleted: tuple[DeletedRow, ...] = ()

    @property
    def records(self) -> tuple[AnyRecord, ...]:
        return (*self.identities, *self.policies, *self.providers, *self.seals, *self.keys)
