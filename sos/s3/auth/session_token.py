"""Session tokens: the claims of temporary credentials, encrypted under a token seal. Pure.

A token is a format byte and the AES-SIV ciphertext (RFC 5297) of the compressed claims, in URL-safe
base64. The temporary access key is the associated data, so a token is valid with no other key. The
secret key is derived from the seal and the ciphertext, so it is stored nowhere.
"""

import base64
import hmac
import re
import zlib
from enum import IntEnum
from typing import Final

import msgspec

from sos.base.crypto.cipher import AESSIV, InvalidTag
from sos.catalog.schema.model import AccessKeyId, AccountId
from sos.catalog.schema.security.condition_keys import GROUPS, RESTRICTING
from sos.shared.signer import Credentials

# Half of a request's 8 KiB of headers, which leaves room for 2 KiB of metadata and a signature.
TOKEN_CHARS_MAX: Final = 4096
KEY_ENTROPY_BYTES: Final = 10
_KEY_PREFIX: Final = "ASIA"  # as at AWS
_FORMAT: Final = b"\x01"
_RESTRICTED_FORMAT: Final = b"\x02"  # The claims have restricting keys.
_SECRET_BYTES: Final = 30
_BASE64: Final = re.compile(r"[A-Za-z0-9_-]+")


class TokenTooLarge(ValueError):
    """The claims do not fit in ``TOKEN_CHARS_MAX`` characters."""


class SessionKind(IntEnum):
    """Where the rights of a session come from."""

    KEY = 1  # the parent key: GetSessionToken, or AssumeRole without a role
    ROLE = 2  # a role that the parent key has assumed
    WEB_IDENTITY = 3  # a role that the subject of an OIDC provider has assumed
    SIGN_IN = 4  # the managed policies that a provider named at a console sign-in


class SessionClaims(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """What a token says. Fields are stored by position, so new ones go last, with a default.

    Roles, providers and managed policies are named by their unique ids.
    """

    kind: SessionKind
    account: AccountId  # the account that the session acts in
    issued_ms: int
    expires_ms: int
    name: str = ""  # RoleSessionName, or the name of the person who signed in
    parent_key: AccessKeyId = AccessKeyId("")
    parent_incarnation: int = 0
    role_id: str = ""
    provider_id: str = ""
    subject: str = ""
    granted_policy_ids: tuple[str, ...] = ()  # the rights of a SIGN_IN session
    # The session policies. If there is any, the session can do only what one of them allows.
    policy: str = ""
    policy_ids: tuple[str, ...] = ()
    # More condition keys, in lower case: session tags, or the claims of a web identity.
    context: tuple[tuple[str, str], ...] = ()


def seal_token(claims: SessionClaims, seal: bytes, entropy: bytes) -> Credentials:
    """Return new temporary credentials. ``entropy`` is ``KEY_ENTROPY_BYTES`` random bytes.

    Raises: TokenTooLarge.
    """
    assert len(entropy) == KEY_ENTROPY_BYTES
    access_key = _KEY_PREFIX + base64.b32encode(entropy).decode()
    packed = zlib.compress(msgspec.msgpack.encode(claims))
    is_restricted = any(key.startswith(RESTRICTING) for key, _ in claims.context)
    form = _RESTRICTED_FORMAT if is_restricted else _FORMAT
    sealed = form + _cipher(seal).encrypt(packed, [form, access_key.encode()])
    token = _encode(sealed)
    if len(token) > TOKEN_CHARS_MAX:
        without_groups = tuple(pair for pair in claims.context if pair[0] != GROUPS)
        # Dropping the groups is safe: a condition on unknown groups can deny, but never allow.
        if without_groups != claims.context:
            smaller = msgspec.structs.replace(claims, context=without_groups)
            return seal_token(smaller, seal, entropy)
        raise TokenTooLarge(
            f"the session token would have {len(token)} characters, and the limit is"
            f" {TOKEN_CHARS_MAX}; use a shorter session policy or fewer tags"
        )
    return Credentials(access_key, _secret_key(seal, sealed), token)


def decode_token(token: str) -> bytes | None:
    """Return the bytes of ``token``, or None if no seal could have produced it."""
    if len(token) > TOKEN_CHARS_MAX or len(token) % 4 == 1 or not _BASE64.fullmatch(token):
        return None
    sealed = base64.urlsafe_b64decode(token)
    is_known = sealed.startswith((_FORMAT, _RESTRICTED_FORMAT))
    return sealed if is_known and _encode(sealed) == token else None


def open_token(sealed: bytes, access_key: str, seal: bytes) -> tuple[SessionClaims, str] | None:
    """Return the claims and the secret key, or None if ``seal`` did not seal them for this key."""
    associated = [sealed[:1], access_key.encode(errors="replace")]
    try:
        packed = _cipher(seal).decrypt(sealed[1:], associated)
    except InvalidTag, ValueError:
        return None
    claims = msgspec.msgpack.decode(zlib.decompress(packed), type=SessionClaims)
    return claims, _secret_key(seal, sealed)


def _encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data, padded=False).decode()


def _cipher(seal: bytes) -> AESSIV:
    return AESSIV(hmac.digest(seal, b"sos session token", "sha512"))


def _secret_key(seal: bytes, sealed: bytes) -> str:
    digest = hmac.digest(seal, b"sos session secret" + sealed, "sha256")
    return base64.b64encode(digest[:_SECRET_BYTES]).decode()
