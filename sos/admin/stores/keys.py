"""Manages accounts and access keys through the Raft log, for `sos account` and `sos key`."""

import re
from copy import replace
from typing import TypedDict

from msgspec import Struct

from sos.admin.messages import ROOT_ACCOUNT
from sos.admin.operations.keys import AccountRow
from sos.base.errors import Conflict, NotFound, Unavailable
from sos.base.timing.clock import Clock, IdSource
from sos.catalog.rules.security.access_keys import recorded_creator
from sos.catalog.schema.commands import (
    CreateAccessKey,
    CreateAccount,
    RevokeAccessKey,
    RotateRootKey,
    SetKeyLimits,
)
from sos.catalog.schema.model import (
    CANONICAL_ID,
    AccessKeyId,
    AccessKeyRecord,
    AccountId,
    account_named,
    account_number,
)
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.security.identity_tables import IDENTITIES
from sos.catalog.store.reading.views import View
from sos.cluster.bootstrap.formation_record import rotated_access_key
from sos.cluster.local_member import LocalMember
from sos.cluster.root_key_sync import RootKeySync
from sos.shared.grant_pairs import check_pairs

_SECRET_BYTES = 30
# Raft shares this event loop. Listing thousands of keys at once would delay its heartbeats long
# enough to cause an election.
PAGE_ROWS = 100
_ACCOUNT_NUMBER = re.compile("[0-9]{12}")


class KeyPair(Struct, frozen=True):
    """A new access key with its secret."""

    access_key: str
    secret_key: str


class ManagedKey(Struct, frozen=True, kw_only=True):
    """What a listing adds for a key that policies govern."""

    user: str  # the owner's name, or "" if the key acts for its account
    active: bool
    has_policy: bool


class KeyRow(Struct, frozen=True, kw_only=True):
    """An access key in a listing, without its secret."""

    access_key: str
    root: bool
    enabled: bool
    name: str = ""
    read_only: bool = False
    objects_only: bool = False
    buckets: tuple[str, ...] = ()
    prefixes: tuple[str, ...] = ()
    account: str = ROOT_ACCOUNT  # the account's name
    expires_ms: int = 0  # 0 if the key never expires
    is_expired: bool = False
    created_ms: int = 0
    creator: str = ""
    managed: ManagedKey | None = None


class KeyLimits(Struct, frozen=True, kw_only=True):
    """The name and permissions of a new access key. An empty tuple means no restriction."""

    name: str = ""
    read_only: bool = False
    objects_only: bool = False
    buckets: tuple[str, ...] = ()
    prefixes: tuple[str, ...] = ()
    account: str = ROOT_ACCOUNT  # the account's name, number or canonical id
    lifetime_s: int = 0  # 0 if the key never expires


class KeyChange(TypedDict, total=False):
    """The fields of an existing key to replace."""

    name: str
    read_only: bool
    objects_only: bool
    buckets: tuple[str, ...]
    prefixes: tuple[str, ...]


class AccessKeys:
    """The cluster's accounts and access keys. Methods raise Unavailable or OutcomeUnknown.

    Every result follows a read barrier or a commit, except that of ``root_key``.
    """

    def __init__(
        self, member: LocalMember, root: RootKeySync, *, ids: IdSource, clock: Clock
    ) -> None:
        self._member = member
        self._ids = ids
        self._clock = clock
        self._root_key = root

    def root_key(self) -> AccessKeyRecord:
        """Return the root key in this node's catalog, which may be stale."""
        return self._root_key.current()

    async def catch_up(self) -> bool:
        """Wait for a read barrier. Returns False if no majority confirmed it."""
        return await self._member.passes_barrier()

    async def list_accounts(self, after: str) -> list[AccountRow]:
        """Return a page in order of account number. The root account precedes the first page."""
        with await self._current_view() as view:
            accounts = view.accounts(after=after, limit=PAGE_ROWS)
        rows = [_account_row(account.name, account.account) for account in accounts]
        return rows if after else [self._root_account(), *rows]

    async def create_account(self, name: str) -> AccountRow:
        """Return the account ``name``, creating it if necessary. Raises: ValueError."""
        if name == ROOT_ACCOUNT:
            return self._root_account()
        account = account_named(self._member.record, name)
        row = _account_row(name, account)
        if await self._by_number(row.number) is None:
            await self._member.propose(
                CreateAccount(account=account, name=name, created_ms=self._clock.wall_ms())
            )
        if await self._by_number(row.number) != row:
            raise ValueError(f"an account cannot have this name, its number is taken: {name}")
        return row

    def _root_account(self) -> AccountRow:
        return _account_row(ROOT_ACCOUNT, AccountId(self._member.record.owner_id))

    async def _by_number(self, number: str) -> AccountRow | None:
        if number == self._root_account().number:
            return self._root_account()
        with await self._current_view() as view:
            found = view.account(number)
        return None if found is None else _account_row(found.name, found.account)

    async def list_keys(self, after: str) -> list[KeyRow]:
        """Return the page of keys after the id ``after``. An empty page is the end."""
        with await self._current_view() as view:
            keys = view.access_keys(after=after, limit=PAGE_ROWS)
            return [_key_row(view, key, self._clock.wall_ms()) for key in keys]

    async def _current_view(self) -> View:
        """Open a catalog view after a read barrier. Raises: Unavailable."""
        if not await self._member.is_ready():
            raise Unavailable("a read was not confirmed in time: `sos doctor` says why")
        return self._member.store.view()

    async def create(self, limits: KeyLimits, creator: str = "") -> KeyPair:
        """Create an access key. Raises: ValueError, if the account does not exist."""
        pair = self._new_pair()
        await self.import_pair(pair, limits, creator)
        return pair

    async def import_pair(self, pair: KeyPair, limits: KeyLimits, creator: str) -> None:
        """Create a key from an existing pair. Raises: ValueError; Conflict, if the id was used."""
        account = await self.find_account(limits.account)
        expires_ms = limits.lifetime_s and self._clock.wall_ms() + 1000 * limits.lifetime_s
        await self._create(pair, limits, account, expires_ms, creator)

    def _new_pair(self) -> KeyPair:
        access_key = "SOS" + self._ids.random_bytes(8).hex().upper()
        return KeyPair(access_key, self._ids.random_bytes(_SECRET_BYTES).hex())

    async def _create(
        self,
        pair: KeyPair,
        limits: KeyLimits | AccessKeyRecord,
        account: AccountId,
        expires_ms: int,
        creator: str,
    ) -> None:
        with self._member.store.view() as view:
            creator = recorded_creator(view, creator)
        sealed = self._member.master_keys.seal(pair.secret_key)
        result = await self._member.propose(
            CreateAccessKey(
                access_key=AccessKeyId(pair.access_key),
                secret_key="" if sealed else pair.secret_key,
                sealed_secret=sealed,
                created_ms=self._clock.wall_ms(),
                name=limits.name,
                read_only=limits.read_only,
                objects_only=limits.objects_only,
                buckets=limits.buckets,
                prefixes=limits.prefixes,
                account=account,
                expires_ms=expires_ms,
                creator=creator,
            )
        )
        if result is Rejection.ACCESS_KEY_EXISTS:
            raise Conflict(
                f"the access key {pair.access_key} already exists; an id cannot be used again, "
                "even after its key was revoked or has expired"
            )
        if result is Rejection.ACCESS_CHANGED:
            raise Unavailable("the master key was rotated during this request: try again")
        assert not isinstance(result, Rejection), "accounts are never deleted"

    async def find_account(self, name: str) -> AccountId:
        """Look up an account by number, then by canonical id, then by name.

        The order matters because a name may look like a number or a canonical id. The root account
        has the empty id. Raises: ValueError, Unavailable.
        """
        if name == ROOT_ACCOUNT:
            return AccountId("")
        numbers = [name] if _ACCOUNT_NUMBER.fullmatch(name) else []
        if CANONICAL_ID.fullmatch(name):
            numbers.append(account_number(AccountId(name)))
        for number in (*numbers, account_number(account_named(self._member.record, name))):
            row = await self._by_number(number)
            if row is not None and name in (row.name, row.number, row.canonical_id):
                return AccountId("" if row == self._root_account() else row.canonical_id)
        raise ValueError(f"there is no account {name}: sos account create makes one")

    async def rotate(self, access_key: str, creator: str = "") -> KeyPair | None:
        """Create a key with the limits of ``access_key``, which stays valid.

        Returns None if ``access_key`` is unknown, revoked, expired or a root key. Raises: Conflict,
        for a managed key, because the new key would be free of its policies.
        """
        with await self._current_view() as view:
            old = view.access_key(AccessKeyId(access_key))
        if old is None or old.root or not old.enabled or old.is_expired(self._clock.wall_ms()):
            return None
        if old.incarnation:
            raise Conflict(
                f"{access_key} gets its rights from policies, which a rotated key would not have: "
                "use `sos user key create`, and then `sos user key delete`"
            )
        pair = self._new_pair()
        await self._create(pair, old, old.account, old.expires_ms, creator)
        return pair

    async def change_limits(self, access_key: str, change: KeyChange) -> KeyRow:
        """Change a key for all later requests on every node. Raises: NotFound, Conflict."""
        with await self._current_view() as view:
            old = view.access_key(AccessKeyId(access_key))
            if old is None or not old.enabled:
                raise NotFound(f"no such access key, or it is revoked: {access_key}")
            if old.root:
                raise Conflict("the root key cannot be limited: `sos key create` makes another key")
            new = replace(old, **change)
            _check_new_pairs(old, new)
            row = _key_row(view, new, self._clock.wall_ms())
        if new == old:
            return row
        command = SetKeyLimits(
            access_key=new.access_key,
            revision=old.revision,
            name=new.name,
            read_only=new.read_only,
            objects_only=new.objects_only,
            buckets=new.buckets,
            prefixes=new.prefixes,
        )
        if isinstance(await self._member.propose(command), Rejection):
            raise Conflict(f"another request changed or revoked {access_key} first: try again")
        return row

    async def rotate_root(self, replaces: str) -> KeyPair | None:
        """Replace the root key ``replaces``. Returns None if another rotation committed first."""
        secret = self._ids.random_bytes(_SECRET_BYTES).hex()
        access = rotated_access_key(self._member.record, secret)
        sealed = self._member.master_keys.seal(secret)
        result = await self._member.propose(
            RotateRootKey(
                access_key=access,
                secret_key="" if sealed else secret,
                sealed_secret=sealed,
                created_ms=self._clock.wall_ms(),
                replaces=AccessKeyId(replaces),
            )
        )
        if isinstance(result, Rejection):
            return None
        # A follower gets the result before it applies the entry. The caller's next command may
        # read root-keys here.
        await self.catch_up()
        await self._root_key.refresh()
        return KeyPair(access, secret)

    async def revoke(self, access_key: str) -> bool:
        """Revoke ``access_key``. Returns False if it is unknown."""
        result = await self._member.propose(RevokeAccessKey(access_key=AccessKeyId(access_key)))
        return not isinstance(result, Rejection)


def account_name(view: View, account: AccountId) -> str:
    record = view.account(account_number(account)) if account else None
    return ROOT_ACCOUNT if record is None else record.name


def _check_new_pairs(old: AccessKeyRecord, new: AccessKeyRecord) -> None:
    """A key of an earlier release may have every combination, and can still be narrowed."""
    if not ({*new.buckets} <= {*old.buckets} and {*new.prefixes} <= {*old.prefixes}):
        check_pairs(new.buckets, new.prefixes)


def _key_row(view: View, key: AccessKeyRecord, now_ms: int) -> KeyRow:
    managed = None
    if key.incarnation:
        user = view.get(IDENTITIES, key.user)
        name = "" if user is None else user.name
        managed = ManagedKey(user=name, active=key.active, has_policy=bool(key.policy))
    return KeyRow(
        access_key=key.access_key,
        root=key.root,
        enabled=key.enabled,
        name=key.name,
        read_only=key.read_only,
        objects_only=key.objects_only,
        buckets=key.buckets,
        prefixes=key.prefixes,
        account=account_name(view, key.account),
        expires_ms=key.expires_ms,
        is_expired=key.is_expired(now_ms),
        created_ms=key.created_ms,
        creator=key.creator,
        managed=managed,
    )


def _account_row(name: str, account: AccountId) -> AccountRow:
    return AccountRow(name=name, canonical_id=account, number=account_number(account))
