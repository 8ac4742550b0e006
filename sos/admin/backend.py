"""What the admin routes need from the core process, and the values that they exchange with it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple, NoReturn, Protocol

from sos.admin.authentication import RootKeySource
from sos.admin.messages import JsonObject
from sos.base.errors import FatalStop

ROOT_ACCOUNT: Final = "root"  # the account that every cluster has from its formation
ACCESS_LEVELS: Final = ("read", "write", "admin")


class KeyPair(NamedTuple):
    """A new access key with its secret."""

    access_key: str
    secret_key: str


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyRow:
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


@dataclass(frozen=True, slots=True, kw_only=True)
class AccountRow:
    """An account with the three identifiers that clients may use for it."""

    name: str
    canonical_id: str
    number: str


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyLimits:
    """The name and permissions of a new access key. An empty tuple means no restriction."""

    name: str = ""
    read_only: bool = False
    objects_only: bool = False
    buckets: tuple[str, ...] = ()
    prefixes: tuple[str, ...] = ()
    account: str = ROOT_ACCOUNT  # the account's name, number or canonical id


class KeyStore(RootKeySource, Protocol):
    """The cluster's accounts and access keys. Methods raise Unavailable or OutcomeUnknown."""

    async def list_accounts(self, after: str) -> list[AccountRow]:
        """Return the page of accounts after the number ``after``. An empty page is the end."""

    async def create_account(self, name: str) -> AccountRow:
        """Return the account ``name``, creating it if necessary. Raises: ValueError."""

    async def list_keys(self, after: str) -> list[KeyRow]:
        """Return the page of keys after the id ``after``. An empty page is the end."""

    async def create(self, limits: KeyLimits) -> KeyPair:
        """Create an access key. Raises: ValueError, if the account does not exist."""

    async def rotate(self, access_key: str) -> KeyPair | None:
        """Create a key with the limits of ``access_key``, which stays valid.

        Returns None if ``access_key`` is unknown, revoked or a root key.
        """

    async def rotate_root(self, replaces: str) -> KeyPair | None:
        """Replace the root key ``replaces``. Returns None if another rotation committed first."""

    async def revoke(self, access_key: str) -> bool:
        """Revoke ``access_key``. Returns False if it is unknown."""


class AdminBackend(Protocol):
    """The core process, as the routes see it."""

    async def is_ready(self) -> bool:
        """Whether a gateway is serving and a read barrier succeeds now."""

    async def status(self) -> JsonObject:
        """Return the document of `GET /status`."""

    async def scrape(self) -> bytes:
        """Return the node's metrics in the Prometheus text format."""

    def access_keys(self) -> KeyStore | None:
        """Return the key store, or None until the node belongs to a cluster."""

    def scrub_states(self) -> list[JsonObject]:
        """Return each member's scrub progress, or nothing until the node belongs to a cluster."""

    def removed_incarnations(self) -> list[str]:
        """Return the incarnations that an operator has removed from the cluster."""

    async def change_members(self, document: object, access_key: str) -> JsonObject | None:
        """Request a membership change and return its progress.

        The change advances only while the client repeats the request. ``access_key`` is the root
        key that signed it. Returns None until the node belongs to a cluster.

        Raises: ValueError, if ``document`` is invalid.
        """

    def start_scrub(self, request: str | None) -> str | None:
        """Start a scrub on every member, or announce the scrub with the id ``request`` again.

        Returns the scrub's id, or None until the node belongs to a cluster.
        """

    def stop_now(self, error: FatalStop) -> NoReturn:
        """Terminate the process."""
