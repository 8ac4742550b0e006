"""Accounts and access keys through the log: what `sos account` and `sos key` ask the admin listener for."""

from __future__ import annotations

import hmac

from sos.admin.server import ROOT_ACCOUNT, AccountRow, KeyLimits, KeyRow
from sos.catalog.answers import Rejection
from sos.catalog.commands import CreateAccessKey, CreateAccount, RevokeAccessKey
from sos.catalog.model import AccessKeyId, AccessKeyRecord, AccountId, account_number
from sos.catalog.views import View
from sos.clock import Clock, IdSource
from sos.core.member import Member
from sos.errors import Unavailable

_SECRET_BYTES = 30


class AccessKeys:
    """Lists, creates and revokes access keys. Every answer follows a barrier or a commit."""

    def __init__(self, member: Member, *, ids: IdSource, clock: Clock) -> None:
        self._member = member
        self._ids = ids
        self._clock = clock

    async def list_accounts(self) -> list[AccountRow]:
        """By name, the root account first. Raises: Unavailable."""
        with await self._current_view() as view:
            accounts = sorted(view.accounts(), key=lambda account: account.name)
        root = AccountId(self._member.record.owner_id)
        return [
            _account_row(ROOT_ACCOUNT, root),
            *(_account_row(account.name, account.account) for account in accounts),
        ]

    async def create_account(self, name: str) -> AccountRow:
        """The account of this name, made if it is not there. Raises: ValueError, Unavailable, OutcomeUnknown."""
        rows = {row.name: row for row in await self.list_accounts()}
        if name in rows:
            return rows[name]
        # Made from the name: no two accounts have the same, whoever makes them at the same time.
        secret = self._member.record.token_secret
        account = AccountId(hmac.digest(secret, b"account " + name.encode(), "sha256").hex())
        if rows[ROOT_ACCOUNT].number != account_number(account):
            await self._member.propose(
                CreateAccount(account=account, name=name, created_ms=self._clock.wall_ms())
            )
            rows = {row.name: row for row in await self.list_accounts()}
        if name not in rows:
            raise ValueError(f"an account cannot have this name, its number is taken: {name}")
        return rows[name]

    async def list_keys(self) -> list[KeyRow]:
        """Raises: Unavailable."""
        names = {row.canonical_id: row.name for row in await self.list_accounts()}
        with await self._current_view() as view:
            return [
                KeyRow(
                    access_key=key.access_key,
                    root=key.root,
                    enabled=key.enabled,
                    name=key.name,
                    read_only=key.read_only,
                    buckets=key.buckets,
                    prefixes=key.prefixes,
                    account=names.get(key.account, ROOT_ACCOUNT),
                )
                for key in view.access_keys()
            ]

    async def _current_view(self) -> View:
        """Raises: Unavailable."""
        if not await self._member.is_ready():
            raise Unavailable("no majority confirmed a leader")
        return self._member.store.view()

    async def create(self, limits: KeyLimits) -> tuple[str, str]:
        """A new access key and its secret. Raises: ValueError (no such account), Unavailable, OutcomeUnknown."""
        return await self._create(limits, await self._find_account(limits.account))

    async def _create(
        self, limits: KeyLimits | AccessKeyRecord, account: AccountId
    ) -> tuple[str, str]:
        access = AccessKeyId("SOS" + self._ids.random_bytes(8).hex().upper())
        secret = self._ids.random_bytes(_SECRET_BYTES).hex()
        result = await self._member.propose(
            CreateAccessKey(
                access_key=access,
                secret_key=secret,
                created_ms=self._clock.wall_ms(),
                name=limits.name,
                read_only=limits.read_only,
                buckets=limits.buckets,
                prefixes=limits.prefixes,
                account=account,
            )
        )
        assert not isinstance(result, Rejection), "the id is random, and accounts are for ever"
        return access, secret

    async def _find_account(self, name: str) -> AccountId:
        """By name, number or canonical id. Raises: ValueError, Unavailable."""
        if name == ROOT_ACCOUNT:
            return AccountId("")
        for index, row in enumerate(await self.list_accounts()):
            if name in (row.name, row.number, row.canonical_id):
                return AccountId(row.canonical_id if index else "")
        raise ValueError(f"there is no account {name}: sos account create makes one")

    async def rotate(self, access_key: str) -> tuple[str, str] | None:
        """A new key with the limits of an old one, which stays; None: there is none, or it is a root key.

        Raises: Unavailable, OutcomeUnknown.
        """
        with await self._current_view() as view:
            old = view.access_key(AccessKeyId(access_key))
        if old is None or old.root or not old.enabled:
            return None
        return await self._create(old, old.account)

    async def revoke(self, access_key: str) -> bool:
        """False when there is no such key. Raises: Unavailable, OutcomeUnknown."""
        result = await self._member.propose(RevokeAccessKey(access_key=AccessKeyId(access_key)))
        return not isinstance(result, Rejection)


def _account_row(name: str, account: AccountId) -> AccountRow:
    return AccountRow(name=name, canonical_id=account, number=account_number(account))
