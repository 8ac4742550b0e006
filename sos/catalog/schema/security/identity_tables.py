"""The tables of identities, and the index that is derived from their records. Pure."""

import hashlib
from typing import Any, Final

from msgspec import Struct

from sos.base.crypto.key_wrapping import WrappedKey
from sos.catalog.schema import keys, lives, records
from sos.catalog.schema.model import AccessKeyRecord, AccountId
from sos.catalog.schema.security.identities import (
    AnyRecord,
    IdentityKind,
    IdentityRecord,
    IdentityState,
    IndexEntry,
    PolicyRecord,
    ProviderRecord,
    TokenSeal,
)
from sos.catalog.schema.security.secret_fields import Secret
from sos.catalog.schema.tables import Table, declare_table, state_key

# This table has one row once the epoch is above 0.
IDENTITY_STATE: Final[Table[None, IdentityState]] = declare_table(
    0x90, "identity_state", IdentityState, lives.IDENTITIES, secret=None, tag=210, key=state_key
)
# The key of these tables is ``id_of`` the record.
IDENTITIES: Final[Table[str, IdentityRecord]] = declare_table(
    0x91, "identities", IdentityRecord, lives.IDENTITIES, secret=None, tag=211, key=str.encode
)
POLICIES: Final[Table[str, PolicyRecord]] = declare_table(
    0x92, "policies", PolicyRecord, lives.IDENTITIES, secret=None, tag=212, key=str.encode
)
PROVIDERS: Final[Table[str, ProviderRecord]] = declare_table(
    0x93,
    "oidc_providers",
    ProviderRecord,
    lives.IDENTITIES,
    secret=Secret("sign_in.client_secret"),
    tag=213,
    key=str.encode,
)
TOKEN_SEALS: Final[Table[str, TokenSeal]] = declare_table(
    0x94, "token_seals", TokenSeal, lives.SESSIONS, secret=Secret("secret"), tag=214, key=str.encode
)
ACCESS_KEYS: Final[Table[str, AccessKeyRecord]] = Table(
    keys.ACCESS_KEY, str.encode, records.encode_access_key, records.decode_access_key
)
TABLE_OF: Final[dict[type, Table[str, Any]]] = {
    IdentityRecord: IDENTITIES,
    PolicyRecord: POLICIES,
    ProviderRecord: PROVIDERS,
    TokenSeal: TOKEN_SEALS,
    AccessKeyRecord: ACCESS_KEYS,
}

# The key is one of the scopes below, followed by a name or an id.
IDENTITY_INDEX: Final[Table[bytes, IndexEntry]] = declare_table(
    0x95, "identity_index", IndexEntry, lives.IDENTITIES, secret=None, tag=215, key=bytes
)
PROVIDER_NAMES: Final = b"provider "
SEAL_NUMBERS: Final = b"seal "


class DeletedHolders(Struct, frozen=True):
    """The ``holder_digest`` of an account's last deleted users, roles and keys, oldest first.

    From level 21 on, the root account's row also has the ``issuer_digest`` of deleted issuers.
    """

    digests: tuple[bytes, ...] = ()


# The key is the account. A mirror reads this row to learn which users, roles and keys were deleted
# on its source, and therefore must not work after a failover.
DELETED_HOLDERS: Final[Table[str, DeletedHolders]] = declare_table(
    0xC4,
    "deleted_holders",
    DeletedHolders,
    lives.BOOKKEEPING,
    secret=None,
    tag=244,
    key=lambda account: f"account {account}".encode(),
)


def holder_digest(label: str) -> bytes:
    """Identify "user NAME", "role NAME" or "key ID" across clusters. Names ignore case."""
    text = label.encode(errors="surrogatepass") if label.startswith("key ") else folded(label)
    return hashlib.blake2b(text, digest_size=8).digest()


def issuer_digest(name: str) -> bytes:
    """Identify an issuer across clusters, by its URL without the scheme."""
    return holder_digest(f"issuer {name}")


def secret_of(record: AnyRecord | None) -> WrappedKey | None:
    """Return the secret that a record holds, if it has one."""
    secret = None if record is None else TABLE_OF[type(record)].secret
    return None if secret is None else secret.read(record)


def identity_names(account: AccountId, kind: IdentityKind) -> bytes:
    return f"name {account} {kind.value} ".encode()


def policy_names(account: AccountId) -> bytes:
    return f"policy {account} ".encode()


def referrers(account: AccountId, unique_id: str) -> bytes:
    """Return the scope of a group's members, or of the identities that have a policy attached."""
    return f"refers {account} {unique_id} ".encode()


def owned_keys(account: AccountId, user: str) -> bytes:
    return f"key {account} {user} ".encode()


def folded(name: str) -> bytes:
    """Return a name as the index has it. Only ASCII is folded, because Unicode's rules change."""
    return name.encode(errors="surrogatepass").lower()


def index_keys(record: AnyRecord | None) -> set[bytes]:
    """Return the keys of the index entries that point to ``record``."""
    match record:
        case IdentityRecord():
            targets = (*record.groups, *record.attached_policies)
            links = {
                referrers(record.account, target) + record.unique_id.encode() for target in targets
            }
            return {identity_names(record.account, record.kind) + folded(record.name), *links}
        case PolicyRecord():
            return {policy_names(record.account) + folded(record.name)}
        case ProviderRecord():
            return {PROVIDER_NAMES + record.name.encode()}
        case TokenSeal():
            return {SEAL_NUMBERS + record.unique_id.encode()}
        case AccessKeyRecord():
            return {owned_keys(record.account, record.user) + record.access_key.encode()}
        case None:
            return set()
