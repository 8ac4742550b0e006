"""Derives a certificate authority and a node certificate from a secret (RFC 5869, RFC 8410). Pure.

Ed25519 signatures are deterministic, so every node derives the same bytes from the same secret.
"""

from datetime import UTC, datetime
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

# The certificates are valid whatever a node's clock says (RFC 5280 4.1.2.5).
_NOT_BEFORE: Final = datetime(1950, 1, 1, tzinfo=UTC)
_NOT_AFTER: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)


class DerivedCertificates(NamedTuple):
    """The PEM texts that follow from one secret."""

    authority: bytes
    certificate: bytes
    key: bytes


def derive_certificates(secret: bytes) -> DerivedCertificates:
    """Return the authority of ``secret``, and the certificate and key that every node presents."""
    authority_key = _derive_key(secret, b"sos node tls 1 authority")
    node_key = _derive_key(secret, b"sos node tls 1 node")
    # OpenSSL finds an issuer by name, and a node trusts two authorities during a key rotation.
    issuer = _name(f"SOS cluster {authority_key.public_key().public_bytes_raw()[:8].hex()}")

    def issue(subject: x509.Name, key: Ed25519PrivateKey, serial: int) -> bytes:
        builder = x509.CertificateBuilder(
            issuer_name=issuer,
            subject_name=subject,
            public_key=key.public_key(),
            serial_number=serial,
            not_valid_before=_NOT_BEFORE,
            not_valid_after=_NOT_AFTER,
        )
        constraints = x509.BasicConstraints(ca=key is authority_key, path_length=None)
        signed = builder.add_extension(constraints, critical=True).sign(authority_key, None)
        return signed.public_bytes(Encoding.PEM)

    return DerivedCertificates(
        authority=issue(issuer, authority_key, 1),
        certificate=issue(_name("SOS node"), node_key, 2),
        key=node_key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()),
    )


def _derive_key(secret: bytes, purpose: bytes) -> Ed25519PrivateKey:
    seed = HKDF(SHA256(), length=32, salt=None, info=purpose).derive(secret)
    return Ed25519PrivateKey.from_private_bytes(seed)


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, common_name)])
