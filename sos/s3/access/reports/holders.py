"""Enumerates the holders of rights: the users, roles, keys and sign-on groups. Pure.

Every report on who has access starts here. The holders are derived from the tables of identities.
``holders_in`` matches every type of record, so the type checker catches a new type that is left
out. An issuer that a node's environment variables declare is an ordinary record too.
"""

from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING, Final, assert_never

from msgspec import Struct

from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.model import AccessKeyRecord, AccountId
from sos.catalog.schema.security.identities import (
    AnyRecord,
    IdentityKind,
    IdentityRecord,
    PolicyRecord,
    ProviderRecord,
    TokenSeal,
)
from sos.catalog.schema.security.identity_tables import TABLE_OF
from sos.s3.access.policy.builtin import BUILTIN_POLICIES
from sos.s3.access.principals import stored_principals
from sos.s3.access.principals.principal import Principal, principal_of
from sos.s3.access.reports.sign_on_groups import (
    EVERYONE,
    mapped_policies,
    named_by_claim,
    policies_for,
)
from sos.s3.auth.session_token import SessionClaims, SessionKind

if TYPE_CHECKING:
    from sos.catalog.store.reading.row_reader import RowReader

_ROOT_ACCOUNT: Final = AccountId("")
_TABLES: Final = {table.prefix: table for table in TABLE_OF.values()}


class IdentityHolder(Struct, frozen=True):
    """A user, or the sessions of a role."""

    identity: IdentityRecord

    @property
    def account(self) -> AccountId:
        return self.identity.account

    @property
    def label(self) -> str:
        return f"{self.identity.kind.name.lower()} {self.identity.name}"

    @property
    def is_enabled(self) -> bool:
        return self.identity.enabled

    def principal(self, rows: RowReader, session_name: str = "") -> Principal:
        account = principal_of(self.account, rows.formation().owner_id)
        reader = IdentityReader(rows)
        if self.identity.kind is IdentityKind.ROLE:
            return stored_principals.as_role(account, reader, self.identity, session_name)
        return stored_principals.as_user(account, reader, self.identity)


class KeyHolder(Struct, frozen=True):
    """An access key. Without a user, it acts for its account."""

    key: AccessKeyRecord
    user: IdentityRecord | None

    @property
    def account(self) -> AccountId:
        return self.key.account

    @property
    def label(self) -> str:
        return f"key {self.key.access_key}"

    @property
    def is_enabled(self) -> bool:
        """Whether the key and its user are enabled. The key's expiry is not considered."""
        return self.key.is_usable and (self.user.enabled if self.user else not self.key.user)

    def principal(self, rows: RowReader, session_name: str = "") -> Principal:
        owner = principal_of(self.account, rows.formation().owner_id)
        if self.user:
            owner = IdentityHolder(self.user).principal(rows)
        return stored_principals.narrowed_by_key(owner, self.key)


class SignOnHolder(Struct, frozen=True):
    """The people who sign in through an issuer, and whose claim names only ``group``.

    The group gets policies by a mapping, or because a policy has its name. ``EVERYONE`` stands for
    the people whose claim names no such group.
    """

    provider: ProviderRecord
    group: str

    @property
    def account(self) -> AccountId:
        return _ROOT_ACCOUNT

    @property
    def label(self) -> str:
        return sign_on_label(self.provider.name, self.group)

    @property
    def is_enabled(self) -> bool:
        return self.provider.sign_in is not None

    @property
    def is_mapped(self) -> bool:
        return any(group == self.group for group, _ in self.provider.grants)

    def principal(self, rows: RowReader, session_name: str = "") -> Principal:
        """Return the principal of a new sign-in. If it has no policy, the sign-in is refused."""
        reader = IdentityReader(rows)
        mapped = mapped_policies(reader, self.provider, [self.group])
        claims = SessionClaims(
            kind=SessionKind.SIGN_IN,
            account=self.account,
            issued_ms=0,
            expires_ms=0,
            provider_id=self.provider.unique_id,
            subject=session_name,
            granted_policy_ids=tuple(policies_for(reader, self.provider, [self.group])),
            context=tuple(stored_principals.administrator_context(reader, mapped).items()),
        )
        account = principal_of(self.account, rows.formation().owner_id)
        return stored_principals.as_signed_in(account, reader, claims)


Holder = IdentityHolder | KeyHolder | SignOnHolder


def sign_on_label(issuer: str, group: str) -> str:
    return f"sign-on group {group} of {issuer}" if group != EVERYONE else f"everyone of {issuer}"


def holders_in(reader: IdentityReader, record: AnyRecord) -> Iterator[Holder]:
    """Yield the holders that exist because of ``record``. No two records yield the same one."""
    match record:
        case IdentityRecord():
            match record.kind:
                case IdentityKind.USER | IdentityKind.ROLE:
                    yield IdentityHolder(record)
                case IdentityKind.GROUP:
                    return  # Its policies are part of each member's principal.
                case _:
                    assert_never(record.kind)
        case AccessKeyRecord():
            yield KeyHolder(record, reader.identity(record.user) if record.user else None)
        case ProviderRecord():
            yield from (SignOnHolder(record, group) for group, _ in record.grants)
            for name in BUILTIN_POLICIES:
                if named_by_claim(reader, name) == name:
                    yield from _unmapped_group(record, name)
        case PolicyRecord():
            for provider in reader.providers():
                if named_by_claim(reader, record.name) == record.unique_id:
                    yield from _unmapped_group(provider, record.name)
        case TokenSeal():
            return  # A session acts as the key, the role or the sign-on groups that began it.
        case _:
            assert_never(record)


def _unmapped_group(provider: ProviderRecord, policy_name: str) -> Iterator[SignOnHolder]:
    holder = SignOnHolder(provider, policy_name)
    if provider.sign_in and provider.matches_policy_names and not holder.is_mapped:
        yield holder


def holders_of(rows: RowReader, account: AccountId) -> Iterator[Holder]:
    """Yield the holders of one account, including the disabled and revoked ones."""
    return (holder for holder in all_holders(rows) if holder.account == account)


def all_holders(rows: RowReader) -> Iterator[Holder]:
    """Yield the holders of every account, including the disabled and revoked ones."""
    reader = IdentityReader(rows)
    for _, record in _records(rows, b""):
        yield from holders_in(reader, record)


def record_page(rows: RowReader, after: bytes, limit: int) -> tuple[list[AnyRecord], bytes]:
    """Return the next ``limit`` records of all accounts for ``holders_in``, and the next position.

    The position is empty for the first page. The last page returns an empty position.
    """
    page = list(islice(_records(rows, after), limit))
    return [record for _, record in page], page[-1][0] if len(page) == limit else b""


def _records(rows: RowReader, after: bytes) -> Iterator[tuple[bytes, AnyRecord]]:
    """Yield the records of all tables of identities, in the order of their database keys."""
    for prefix, table in sorted(_TABLES.items()):
        start = max(prefix, after + b"\0")
        if start.startswith(prefix):
            for row_key, stored in rows.scan_rows(prefix, start):
                yield row_key, table.decode(row_key, stored)
