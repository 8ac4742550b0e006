"""Proof that a request to the admin listener, and its answer, come from who holds the root secret key. Pure.

    GET /challenge     the node gives a challenge that is good for one request
    the request        carries it, a nonce of the caller, and an HMAC of both, method, path and body
    an answer 200      is sealed under a key of that request alone: it may hold a new secret key

So whoever records or relays all of it gains nothing (docs/decisions/0105). The root secret key never travels.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Mapping
from dataclasses import dataclass
from math import inf
from typing import Final

from sos.base.cipher import ChaCha20Poly1305, InvalidTag
from sos.base.clock import Clock, IdSource

CHALLENGE_PATH: Final = "/challenge"
CHALLENGE_HEADER: Final = "x-sos-challenge"
SIGNATURE_HEADER: Final = "x-sos-signature"
RANDOM_BYTES: Final = 16  # of a challenge, and of a nonce
_NONCE_HEADER: Final = "x-sos-nonce"
_ONLY_MESSAGE: Final = bytes(12)  # the nonce of the cipher: each key seals one answer
_GOOD_S: Final = 30.0
_CHALLENGES_MAX: Final = 8192  # more than the listener gives out in that time


@dataclass(frozen=True, slots=True, kw_only=True)
class Proof:
    """Of one request. ``challenge`` and ``nonce``: text without a line break."""

    challenge: str
    nonce: str
    signature: str
    answer_key: bytes

    @classmethod
    def of(
        cls, secret: str, *, challenge: str, nonce: str, method: str, path: str, body: bytes
    ) -> Proof:
        """The same at both ends."""
        text = "\n".join((challenge, nonce, method, path, hashlib.sha256(body).hexdigest()))
        signature, answer_key = (
            hmac.digest(secret.encode(), f"sos-admin-2 {use}\n{text}".encode(), "sha256")
            for use in ("request", "answer")
        )
        return cls(
            challenge=challenge, nonce=nonce, signature=signature.hex(), answer_key=answer_key
        )

    @classmethod
    def verified(
        cls, secret: str, *, method: str, path: str, headers: Mapping[str, str], body: bytes
    ) -> Proof | None:
        """The request's proof, if ``secret`` signed it. ``headers``: ASCII, lower-case names."""
        challenge, nonce = headers.get(CHALLENGE_HEADER, ""), headers.get(_NONCE_HEADER, "")
        proof = cls.of(
            secret, challenge=challenge, nonce=nonce, method=method, path=path, body=body
        )
        is_signed = hmac.compare_digest(proof.signature, headers.get(SIGNATURE_HEADER, ""))
        return proof if is_signed else None

    @property
    def headers(self) -> dict[str, str]:
        """What the request carries."""
        return {
            CHALLENGE_HEADER: self.challenge,
            _NONCE_HEADER: self.nonce,
            SIGNATURE_HEADER: self.signature,
        }

    def seal(self, answer: bytes) -> bytes:
        return ChaCha20Poly1305(self.answer_key).encrypt(_ONLY_MESSAGE, answer, None)

    def unseal(self, sealed: bytes) -> bytes | None:
        """None: whoever answered has not got the root secret key, or answered another request."""
        try:
            return ChaCha20Poly1305(self.answer_key).decrypt(_ONLY_MESSAGE, sealed, None)
        except InvalidTag:
            return None


class Challenges:
    """Those that a node has given out and nobody has used."""

    def __init__(self, clock: Clock, ids: IdSource) -> None:
        self._clock = clock
        self._ids = ids
        self._good_until_s: dict[str, float] = {}  # the oldest first

    def new(self) -> str:
        if len(self._good_until_s) >= _CHALLENGES_MAX:
            del self._good_until_s[next(iter(self._good_until_s))]
        challenge = self._ids.random_bytes(RANDOM_BYTES).hex()
        self._good_until_s[challenge] = self._clock.monotonic() + _GOOD_S
        return challenge

    def is_open(self, challenge: str) -> bool:
        """Whether this node issued ``challenge``, and it is neither used nor expired."""
        return self._clock.monotonic() <= self._good_until_s.get(challenge, -inf)

    def use(self, challenge: str) -> bool:
        """Use up ``challenge``. False if it was not open."""
        was_open = self.is_open(challenge)
        self._good_until_s.pop(challenge, None)
        return was_open
