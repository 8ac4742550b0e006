"""The constants and keys of Signature Version 4, for both signing and verifying. Pure."""

import hashlib
import hmac
from typing import Final

ALGORITHM: Final = "AWS4-HMAC-SHA256"
UNSIGNED_PAYLOAD: Final = "UNSIGNED-PAYLOAD"
EMPTY_SHA256: Final = hashlib.sha256(b"").hexdigest()
_SHA256_BLOCK_BYTES: Final = 64
_REGION_CHARS_MAX: Final = 512  # of a cached key
SIGNING_KEYS_MAX: Final = 1024  # cache size; there is one per access key, day and region


class SigningKey:
    """The key for one access key, day and region.

    It holds the two hash states of HMAC after the padded key (RFC 2104, section 4). Copying them
    costs half as much as copying an ``hmac.HMAC``.
    """

    __slots__ = ("_inner", "_outer")

    def __init__(self, key: bytes) -> None:
        assert len(key) <= _SHA256_BLOCK_BYTES, "a signing key is a SHA-256 digest"
        block = key.ljust(_SHA256_BLOCK_BYTES, b"\0")
        self._inner = hashlib.sha256(bytes(byte ^ 0x36 for byte in block))
        self._outer = hashlib.sha256(bytes(byte ^ 0x5C for byte in block))

    def sign(self, text: str) -> str:
        """The signature of ``text``, in lower-case hex."""
        inner = self._inner.copy()
        outer = self._outer.copy()
        inner.update(text.encode())
        outer.update(inner.digest())
        return outer.hexdigest()


class SigningKeys:
    """A gateway's cache of signing keys. It is cleared when full, which drops past days' keys."""

    def __init__(self) -> None:
        self._keys: dict[tuple[str, str, str, str], SigningKey] = {}

    def derive(self, secret_key: str, date: str, region: str, service: str = "s3") -> SigningKey:
        """Return the signing key for one day and region, derived with SigV4's HMAC chain."""
        wanted = (secret_key, date, region, service)
        signing_key = self._keys.get(wanted)
        if signing_key is None:
            key = f"AWS4{secret_key}".encode()
            for step in (date, region, service, "aws4_request"):
                key = hmac.digest(key, step.encode(), "sha256")
            if len(region) > _REGION_CHARS_MAX:  # The sender chooses the region name.
                return SigningKey(key)
            if len(self._keys) >= SIGNING_KEYS_MAX:
                self._keys.clear()
            signing_key = self._keys[wanted] = SigningKey(key)
        return signing_key
