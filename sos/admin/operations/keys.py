"""Operations that manage access keys and accounts."""

import re
from typing import Annotated, Final, TypedDict

from msgspec import UNSET, Meta, Struct, UnsetType, field

from sos.admin.messages import ACCESS_LEVELS, ROOT_ACCOUNT, JsonObject
from sos.admin.operations.codes import Code
from sos.admin.operations.declaration import (
    Audit,
    AuthPolicy,
    DirectoryAccess,
    NoArguments,
    Operation,
    Page,
)
from sos.base.names.admin_actions import Admin
from sos.shared.grant_pairs import check_pairs

_NAME_CHARS_MAX: Final = 64
_LIFETIME_S_MAX: Final = 100 * 365 * 86400

_BucketsOrPrefixes = Annotated[
    tuple[Annotated[str, Meta(min_length=1, max_length=1024)], ...], Meta(max_length=100)
]
_ACCOUNT_NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")


class NewKey(Struct, frozen=True, forbid_unknown_fields=True):
    name: Annotated[str, Meta(description="A label of at most 64 printable characters.")] = ""
    account: Annotated[str, Meta(description="The account that owns the key.")] = ROOT_ACCOUNT
    access: Annotated[
        str | UnsetType, Meta(description="`read`, `write` or `admin` (the default).")
    ] = UNSET
    read_only: Annotated[
        bool | UnsetType, Meta(description="The older form of `access`: true means `read`.")
    ] = UNSET
    buckets: Annotated[
        _BucketsOrPrefixes, Meta(description="Limits the key to these buckets, at most 100.")
    ] = ()
    prefixes: Annotated[
        _BucketsOrPrefixes,
        Meta(description="Limits the key to at most 100 prefixes, or 1 with several buckets."),
    ] = ()
    expires_s: Annotated[
        Annotated[int, Meta(ge=1, le=_LIFETIME_S_MAX)] | None,
        Meta(description="The key expires after this many seconds, at most 100 years."),
    ] = None
    access_key: Annotated[str | None, Meta(description="The id of a pair to import.")] = None
    secret_key: Annotated[
        str | None, Meta(description="Its secret, encrypted with the signer's secret key.")
    ] = field(name="sealed_secret_key", default=None)

    def check(self) -> None:
        check_name(self.name)
        check_level(self.level)
        check_pairs(self.buckets, self.prefixes)
        if (self.access_key is None) != (self.secret_key is None):
            raise ValueError("an import needs both access_key and sealed_secret_key")
        if self.read_only is not UNSET and self.read_only != (self.level == "read"):
            raise ValueError(f"read_only contradicts access {self.level}: give only access")

    @property
    def level(self) -> str:
        if self.access is not UNSET:
            return self.access
        return "read" if self.read_only is True else "admin"


class NewLimits(Struct, frozen=True, forbid_unknown_fields=True):
    access_key: Annotated[str, Meta(max_length=128, description="The id of an existing key.")]
    name: Annotated[str | UnsetType, Meta(description="The new label.")] = UNSET
    access: Annotated[str | UnsetType, Meta(description="`read`, `write` or `admin`.")] = UNSET
    buckets: Annotated[
        _BucketsOrPrefixes | UnsetType, Meta(description="An empty list allows every bucket.")
    ] = UNSET
    prefixes: Annotated[
        _BucketsOrPrefixes | UnsetType, Meta(description="An empty list allows every key.")
    ] = UNSET


def check_name(name: str) -> None:
    if len(name) > _NAME_CHARS_MAX or not name.isprintable():
        raise ValueError(f"a name has at most {_NAME_CHARS_MAX} printable characters")


def check_level(level: str) -> None:
    if level not in ACCESS_LEVELS:
        raise ValueError("access must be read, write or admin")


class ExistingKey(Struct, frozen=True):
    access_key: Annotated[str, Meta(description="The id of an existing key.")]


class NewAccount(Struct, frozen=True):
    name: Annotated[
        str, Meta(description="Required: 1 to 64 letters, digits, dots, underscores or hyphens.")
    ] = ""

    def check(self) -> None:
        if not _ACCOUNT_NAME.fullmatch(self.name):
            raise ValueError(
                f"an account's name has 1 to {_NAME_CHARS_MAX} of A-Z, a-z, 0-9, . _ -"
            )


class AccountRow(Struct, frozen=True, kw_only=True):
    """An account with the three identifiers that clients may use for it."""

    name: str
    canonical_id: str
    number: str


class KeyReply(TypedDict, total=False):
    """An access key. Each route returns some of the fields, and a command may add ``rights``."""

    access_key: str
    secret_key: str
    name: str
    account: str
    user: str
    access: str
    expires: str
    created: str
    creator: str
    root: bool
    enabled: bool
    active: bool
    is_expired: bool
    read_only: bool
    has_policy: bool
    buckets: list[str]
    prefixes: list[str]
    rights: JsonObject


class KeyPage(Struct, frozen=True):
    keys: list[KeyReply]


class AccountPage(Struct, frozen=True):
    accounts: list[AccountRow]


LIST_KEYS = Operation(
    "GET", "/keys", body=Page, reply=KeyPage, needs=Admin.IDENTITIES, audit=Audit("key.list")
)
CREATE_KEY = Operation(
    "POST",
    "/keys",
    body=NewKey,
    reply=KeyReply,
    errors=(Code.CONFLICT,),
    needs=Admin.IDENTITIES,
    audit=Audit(
        "key.create",
        arguments=tuple(name for name in NewKey.__struct_fields__ if name != "secret_key"),
        result=("access_key",),
    ),
)
LIMIT_KEY = Operation(
    "POST",
    "/keys/limit",
    body=NewLimits,
    reply=KeyReply,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.IDENTITIES,
    audit=Audit("key.limit", arguments=NewLimits.__struct_fields__),
)
ROTATE_KEY = Operation(
    "POST",
    "/keys/rotate",
    body=ExistingKey,
    reply=KeyReply,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.IDENTITIES,
    audit=Audit("key.rotate", arguments=("access_key",), result=("access_key",)),
)
REVOKE_KEY = Operation(
    "POST",
    "/keys/revoke",
    body=ExistingKey,
    reply=KeyReply,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.IDENTITIES,
    audit=Audit("key.revoke", arguments=("access_key",)),
)
ROTATE_ROOT_KEY = Operation(
    "POST",
    "/keys/rotate-root",
    body=NoArguments,
    reply=KeyReply,
    errors=(Code.CONFLICT,),
    audit=Audit("key.rotate-root", result=("access_key",)),
    # The rotation must also work when the root secret is lost or revoked.
    auth=AuthPolicy(accepts_cluster_key=True, directory=DirectoryAccess.ALWAYS),
)
LIST_ACCOUNTS = Operation(
    "GET",
    "/accounts",
    body=Page,
    reply=AccountPage,
    needs=Admin.IDENTITIES,
    audit=Audit("account.list"),
)
CREATE_ACCOUNT = Operation(
    "POST",
    "/accounts",
    body=NewAccount,
    reply=AccountRow,
    errors=(Code.CONFLICT,),
    needs=Admin.IDENTITIES,
    audit=Audit("account.create", arguments=("name",), result=("number",)),
)
