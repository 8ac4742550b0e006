"""The commands that create and change access keys and accounts. Pure."""

from typing import Annotated

from msgspec import Struct

from sos.base.crypto.key_wrapping import WrappedKey
from sos.catalog.schema.fields import BucketName, Codec, access_key_id, account_id, refuse, text
from sos.catalog.schema.model import AccessKeyId, AccountId
from sos.catalog.schema.security.signers import parse_identity_id


def plain_key_id(item: object) -> AccessKeyId:
    """Validate a field that names a key and not a signer."""
    access_key = access_key_id(item)
    if parse_identity_id(access_key) is not None or "\t" in access_key:
        raise refuse("access key")
    return access_key


_KeyId = Annotated[AccessKeyId, Codec(plain_key_id)]
_ExistingKeyId = Annotated[AccessKeyId, Codec(text)]  # Its validation depends on the version.
_OptionalAccount = Annotated[
    AccountId,
    Codec(lambda item: "" if item is None else account_id(item), lambda account: account or None),
]


class CreateAccessKey(Struct, frozen=True, kw_only=True):
    """Create an access key. ``AccessKeyRecord`` describes the restrictions."""

    access_key: _KeyId
    secret_key: str
    created_ms: int
    name: str = ""
    read_only: bool = False
    buckets: tuple[BucketName, ...] = ()
    prefixes: tuple[str, ...] = ()
    account: _OptionalAccount = AccountId("")
    objects_only: bool = False
    expires_ms: int = 0
    sealed_secret: WrappedKey | None = None
    creator: str = ""


class SetKeyLimits(Struct, frozen=True, kw_only=True):
    """Replace the name and the limits of a key, unless they have changed since ``revision``."""

    access_key: _ExistingKeyId
    revision: int
    name: str
    read_only: bool
    objects_only: bool
    buckets: tuple[BucketName, ...]
    prefixes: tuple[str, ...]


class RevokeAccessKey(Struct, frozen=True, kw_only=True):
    """Disable an access key permanently."""

    access_key: _ExistingKeyId


class RotateRootKey(Struct, frozen=True, kw_only=True):
    """Make a new pair the root key and revoke ``replaces``, which must be the current root key."""

    access_key: _KeyId
    secret_key: str
    created_ms: int
    replaces: _KeyId
    sealed_secret: WrappedKey | None = None
    # Allows the id of the current or a former root key. Nothing fences requests that were signed
    # with the old secret, so no gateway may be serving.
    reuses_id: bool = False


class CreateAccount(Struct, frozen=True, kw_only=True):
    """Create an account, which can own buckets and access keys."""

    account: AccountId
    name: str
    created_ms: int
