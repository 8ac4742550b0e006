"""Signs admin requests and seals their responses with a shared secret. Pure.

1. The client fetches a challenge with `GET /challenge`. The challenge is valid for one request.
2. The request carries the challenge, a nonce of the client, and an HMAC over both, the method, the
   path and the body.
3. The node encrypts and authenticates (seals) a 200 response with a key that is derived for this
   request alone, because the response may contain a new secret key.

The secret is never sent. An attacker who records or relays the exchange can neither replay the
request, nor read or forge the response. A request body is not encrypted, so a secret in it is
sealed separately: see ``sos.admin.operations.sealed_fields``.
"""

import hashlib
import hmac
from collections.abc import Mapping
from math import inf
from typing import Final
from urllib.parse import quote

from msgspec import Struct

from sos.base.limits import SPIN_UP_S_MAX
from sos.base.timing.clock import Clock, IdSource
lazy from sos.base.crypto import cipher  # A command that signs nothing does without cryptography.

CHALLENGE_PATH: Final = "/challenge"
CHALLENGE_HEADER: Final = "x-sos-challenge"
SIGNATURE_HEADER: Final = "x-sos-signature"
ACCESS_KEY_HEADER: Final = "x-sos-access-key"
TOKEN_HEADER: Final = "x-sos-session-token"  # noqa: S105 - a header's name
RANDOM_BYTES: Final = 16  # the size of a challenge and of a nonce
_NONCE_HEADER: Final = "x-sos-nonce"
_CIPHER_NONCE: Final = bytes(12)  # constant, because each key seals only one message
# A disk may spin up before the signed request is checked, as when the caller places a secret on it.
_CHALLENGE_LIFETIME_S: Final = SPIN_UP_S_MAX + 15.0
_CHALLENGES_MAX: Final = 16_384  # more than the rate limit allows within one lifetime


class RequestSignature(Struct, frozen=True, kw_only=True):
    """The signature of one request, and the key that seals its response."""

    challenge: str
    nonce: str
    signature: str
    response_key: bytes

    @classmethod
    def of(
        cls, secret: str, *, challenge: str, nonce: str, method: str, path: str, body: bytes
    ) -> RequestSignature:
        """Sign a request. ``challenge`` and ``nonce`` must not contain a line break."""
        text = "\n".join((challenge, nonce, method, path, hashlib.sha256(body).hexdigest()))
        signature, response_key = (
            hmac.digest(secret.encode(), f"sos-admin-2 {use}\n{text}".encode(), "sha256")
            for use in ("request", "answer")
        )
        return cls(
            challenge=challenge, nonce=nonce, signature=signature.hex(), response_key=response_key
        )

    @classmethod
    def verified(
        cls, secret: str, *, method: str, path: str, headers: Mapping[str, str], body: bytes
    ) -> RequestSignature | None:
        """Return the request's signature if ``secret`` made it. ``headers`` must be ASCII."""
        challenge = headers.get(CHALLENGE_HEADER, "")
        nonce = headers.get(_NONCE_HEADER, "")
        proof = cls.of(
            secret, challenge=challenge, nonce=nonce, method=method, path=path, body=body
        )
        is_signed = hmac.compare_digest(proof.signature, headers.get(SIGNATURE_HEADER, ""))
        return proof if is_signed else None

    @property
    def headers(self) -> dict[str, str]:
        """The headers that authenticate the request."""
        return {
            CHALLENGE_HEADER: self.challenge,
            _NONCE_HEADER: self.nonce,
            SIGNATURE_HEADER: self.signature,
        }

    def seal(self, body: bytes) -> bytes:
        return _encrypt(self.response_key, body)

    def unseal(self, sealed: bytes) -> bytes | None:
        """Decrypt a response. Returns None if it was sealed for another secret or request."""
        return _decrypt(self.response_key, sealed)


def signer_headers(access_key: str, session_token: str) -> dict[str, str]:
    """Return the headers that name a signer other than the root key."""
    fields = {ACCESS_KEY_HEADER: access_key, TOKEN_HEADER: session_token}
    return {name: quote(text, errors="replace") for name, text in fields.items() if text}


def seal_secret(secret: str, text: str, *, salt: bytes) -> str:
    """Encrypt ``text`` for a request body. ``salt`` is RANDOM_BYTES new random bytes."""
    assert len(salt) == RANDOM_BYTES
    plaintext = text.encode(errors="surrogatepass")  # The node refuses such text by its own rules.
    return (salt + _encrypt(_field_key(secret, salt), plaintext)).hex()


def unseal_secret(secret: str, sealed: str) -> str | None:
    """Decrypt the result of ``seal_secret``. Returns None unless it was sealed with ``secret``."""
    try:
        data = bytes.fromhex(sealed)
        text = _decrypt(_field_key(secret, data[:RANDOM_BYTES]), data[RANDOM_BYTES:])
        return None if text is None else text.decode(errors="surrogatepass")
    except ValueError:
        return None


def _field_key(secret: str, salt: bytes) -> bytes:
    return hmac.digest(secret.encode(), b"sos-admin-2 field\n" + salt, "sha256")


def _encrypt(key: bytes, plaintext: bytes) -> bytes:
    return cipher.ChaCha20Poly1305(key).encrypt(_CIPHER_NONCE, plaintext, None)


def _decrypt(key: bytes, sealed: bytes) -> bytes | None:
    try:
        return cipher.ChaCha20Poly1305(key).decrypt(_CIPHER_NONCE, sealed, None)
    except cipher.InvalidTag:
        return None


class Challenges:
    """The challenges that a node has issued and that no request has used yet."""

    def __init__(self, clock: Clock, ids: IdSource) -> None:
        self._clock = clock
        self._ids = ids
        self._expiry_s: dict[str, float] = {}  # oldest first

    def new(self) -> str:
        if len(self._expiry_s) >= _CHALLENGES_MAX:
            del self._expiry_s[next(iter(self._expiry_s))]
        challenge = self._ids.random_bytes(RANDOM_BYTES).hex()
        self._expiry_s[challenge] = self._clock.monotonic() + _CHALLENGE_LIFETIME_S
        return challenge

    def is_open(self, challenge: str) -> bool:
        """Whether this node issued ``challenge``, and it is neither used nor expired."""
        return self._clock.monotonic() <= self._expiry_s.get(challenge, -inf)

    def use(self, challenge: str) -> bool:
        """Consume ``challenge``. Returns False if it was not open."""
        was_open = self.is_open(challenge)
        self._expiry_s.pop(challenge, None)
        return was_open
