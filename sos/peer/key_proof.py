"""The proof of the cluster key inside a TLS connection with the operator's certificates. Pure.

A company's authority issues certificates for many purposes, so a certificate alone admits no node.
The dialer sends an HMAC-SHA-256 under the cluster key, and the acceptor answers with its own. Both
cover the sender's role and the two certificates, so a proof is useless to a peer that lacks the
sender's private key.

The acceptor answers a wrong proof with 32 zero bytes, and closes.
"""

import base64
import hashlib
import hmac
import re
from typing import Final

PROOF_BYTES: Final = 32
# The acceptor's answer to a wrong proof. It reveals nothing against which to test guessed keys.
NO_PROOF: Final = bytes(PROOF_BYTES)
_CERTIFICATE: Final = re.compile(
    rb"-----BEGIN CERTIFICATE-----(.*?)-----END CERTIFICATE-----", re.S
)


def key_proof(key: bytes, *, by_dialer: bool, sender: bytes, receiver: bytes) -> bytes:
    """Return the proof of ``key``. ``sender`` and ``receiver`` are certificates in DER form."""
    role = b"sos node tls 1 dialer" if by_dialer else b"sos node tls 1 acceptor"
    certificates = hashlib.sha256(sender).digest() + hashlib.sha256(receiver).digest()
    return hmac.digest(key, role + certificates, "sha256")


def first_certificate(chain: bytes) -> bytes:
    """Return the first certificate of a PEM text in DER form. Raises: ValueError."""
    if (found := _CERTIFICATE.search(chain)) is None:
        raise ValueError("no PEM certificate")
    return base64.b64decode(found[1])
