"""Lookups and listings of identities in a view. Pure."""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from sos.catalog.rules.view import Rows
from sos.catalog.schema.model import AccessKeyRecord, AccountId
from sos.catalog.schema.security import identity_tables as tables
from sos.catalog.schema.security.identities import (
    IdentityKind,
    IdentityRecord,
    IdentityState,
    PolicyRecord,
    ProviderRecord,
    TokenSeal,
    provider_name,
)
from sos.catalog.schema.security.identity_tables import IDENTITIES, IDENTITY_INDEX, folded
from sos.catalog.schema.tables import Table

ROW_KEY_BYTES_MAX: Final = 500  # No identity row has a longer key, and LMDB refuses 512 bytes.
_NO_CHANGES: Final = IdentityState()


def identity_state(view: Rows) -> IdentityState:
    return view.get(tables.IDENTITY_STATE, None) or _NO_CHANGES


class IdentityReader:
    """Reads identities. A listing begins after ``after``, and has at most ``limit`` records."""

    def __init__(self, view: Rows) -> None:
        self.view = view

    # --- by id ------------------------------------------------------------------------------------
    def identity(self, unique_id: str) -> IdentityRecord | None:
        return self._find(IDENTITIES, unique_id)

    def policy(self, unique_id: str) -> PolicyRecord | None:
        return self._find(tables.POLICIES, unique_id)

    def provider(self, unique_id: str) -> ProviderRecord | None:
        return self._find(tables.PROVIDERS, unique_id)

    def access_key(self, access_key: str) -> AccessKeyRecord | None:
        return self._find(tables.ACCESS_KEYS, access_key)

    # --- by name ----------------------------------------------------------------------------------
    def identity_named(
        self, account: AccountId, kind: IdentityKind, name: str
    ) -> IdentityRecord | None:
        return self._named(IDENTITIES, tables.identity_names(account, kind) + folded(name))

    def policy_named(self, account: AccountId, name: str) -> PolicyRecord | None:
        return self._named(tables.POLICIES, tables.policy_names(account) + folded(name))

    def provider_named(self, url: str) -> ProviderRecord | None:
        """Return an issuer by its URL. The scheme is optional, and is not compared."""
        name = provider_name(url).encode(errors="surrogatepass")
        return self._named(tables.PROVIDERS, tables.PROVIDER_NAMES + name)

    # --- listings ---------------------------------------------------------------------------------
    def identities(
        self,
        account: AccountId,
        kind: IdentityKind,
        *,
        prefix: str = "",
        after: str = "",
        limit: int | None = None,
    ) -> list[IdentityRecord]:
        """List the users, groups or roles whose names begin with ``prefix``, by name."""
        scope = tables.identity_names(account, kind)
        return self._list(IDENTITIES, scope + folded(prefix), scope + folded(after), limit)

    def policies(
        self, account: AccountId, *, prefix: str = "", after: str = "", limit: int | None = None
    ) -> list[PolicyRecord]:
        """List the managed policies whose names begin with ``prefix``, by name."""
        scope = tables.policy_names(account)
        return self._list(tables.POLICIES, scope + folded(prefix), scope + folded(after), limit)

    def referrers(
        self, account: AccountId, unique_id: str, *, after: str = "", limit: int | None = None
    ) -> list[IdentityRecord]:
        """List a group's members, or the identities that have a policy attached, by unique id."""
        scope = tables.referrers(account, unique_id)
        return self._list(IDENTITIES, scope, scope + after.encode(), limit)

    def referrer_count(self, account: AccountId, unique_id: str) -> int:
        """Return the number of ``referrers``, without reading their records."""
        scope = tables.referrers(account, unique_id)
        return len(self._targets(scope, scope, None))

    def keys_of(self, account: AccountId, user: str) -> list[AccessKeyRecord]:
        """List a user's keys by id. The user "" has the keys that act for the account itself."""
        return self._list(tables.ACCESS_KEYS, tables.owned_keys(account, user))

    def providers(self) -> list[ProviderRecord]:
        return self._list(tables.PROVIDERS, tables.PROVIDER_NAMES)

    def seals(self) -> list[TokenSeal]:
        """List the token seals. The last one is current."""
        return self._list(tables.TOKEN_SEALS, tables.SEAL_NUMBERS)

    def _find[Key, Record](self, table: Table[Key, Record], key: Key) -> Record | None:
        return self._get(table, key) if len(table.row_key(key)) <= ROW_KEY_BYTES_MAX else None

    def _named[Record](self, table: Table[str, Record], index_key: bytes) -> Record | None:
        entry = self._find(IDENTITY_INDEX, index_key)
        return None if entry is None else self._get(table, entry.target)

    def _list[Record](
        self, table: Table[str, Record], prefix: bytes, after: bytes = b"", limit: int | None = None
    ) -> list[Record]:
        start = max(prefix, after + b"\x00")
        if not start.startswith(prefix) or len(start) > ROW_KEY_BYTES_MAX:
            return []
        found = (self._get(table, target) for target in self._targets(prefix, start, limit))
        return [record for record in found if record is not None]

    def _entries(self, prefix: bytes, start: bytes) -> Iterator[tuple[bytes, str]]:
        """Yield the database key and the target of each stored index entry."""
        rows = self.view.scan_rows(IDENTITY_INDEX.row_key(prefix), IDENTITY_INDEX.row_key(start))
        for row_key, stored in rows:
            yield row_key, IDENTITY_INDEX.decode(row_key, stored).target

    # --- the two reads that a draft overrides -----------------------------------------------------
    def _get[Key, Record](self, table: Table[Key, Record], key: Key) -> Record | None:
        return self.view.get(table, key)

    def _targets(self, prefix: bytes, start: bytes, limit: int | None) -> list[str]:
        return [target for _, target in islice(self._entries(prefix, start), limit)]
