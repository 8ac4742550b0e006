"""The URL, the keys and the token size of an OpenID Connect issuer. Pure."""

from typing import Any, Final

import msgspec

DISCOVERY_PATH: Final = "/.well-known/openid-configuration"
TOKEN_CHARS_MAX: Final = 20_000  # as in AssumeRoleWithWebIdentity
Jwk = dict[str, Any]
KEYS_MAX: Final = 100


def issuer_url(url: str) -> str:
    """Return an issuer's URL, given that or the URL of its discovery document."""
    return url.rstrip("/").removesuffix(DISCOVERY_PATH).rstrip("/")


class KeySet(msgspec.Struct, frozen=True):
    keys: list[Jwk] | None = None


def parse_keys(text: str) -> list[Jwk]:
    """Return the public keys in a JWK set (RFC 7517, section 5). Raises: ValueError."""
    try:
        keys = msgspec.json.decode(text, type=KeySet).keys or []
    except msgspec.MsgspecError, UnicodeError, RecursionError:
        keys = []
    if any("d" in key or "k" in key for key in keys):
        raise ValueError("The key set contains a secret key. Give only public keys.")
    are_keys = all("kty" in key and ("n" in key or "x" in key) for key in keys)
    if not are_keys or not 0 < len(keys) <= KEYS_MAX:
        raise ValueError(f'Expected a JWK set, {{"keys": [...]}}, of 1 to {KEYS_MAX} public keys.')
    return keys
