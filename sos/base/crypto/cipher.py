"""Wraps ``cryptography``: AES-GCM, AES-SIV, ChaCha20-Poly1305 and certificate fields. Pure."""

import hmac
from collections.abc import Callable
from datetime import datetime
from typing import Final

from cryptography.exceptions import InvalidTag, UnsupportedAlgorithm
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, AESSIV, ChaCha20Poly1305
lazy from cryptography import x509  # Only HTTPS needs it.
lazy from cryptography.hazmat.primitives import serialization

__all__ = [
    "AESGCM",
    "AESSIV",
    "NONCE_BYTES",
    "ChaCha20Poly1305",
    "InvalidTag",
    "certificate_hosts",
    "derive",
    "is_self_signed",
    "validity",
]

NONCE_BYTES: Final = 12


def derive(key: bytes, info: bytes) -> bytes:
    """Return 32 bytes of HKDF-Expand with SHA-256 (RFC 5869 section 2.3)."""
    return hmac.digest(key, info + b"\x01", "sha256")


def validity(pem: bytes) -> tuple[datetime, datetime] | None:
    """The validity period of a chain's first certificate (RFC 5280 4.1.2.5), or None if invalid."""
    try:
        certificate = x509.load_pem_x509_certificate(pem)
    except ValueError, x509.InvalidVersion:
        return None
    return certificate.not_valid_before_utc, certificate.not_valid_after_utc


def certificate_hosts(pem: bytes, *, with_wildcards: bool = False) -> list[str]:
    """The names and addresses of a chain's first certificate (RFC 5280 4.2.1.6)."""
    try:
        extensions = x509.load_pem_x509_certificate(pem).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (
        ValueError,
        x509.InvalidVersion,
        x509.ExtensionNotFound,
        x509.DuplicateExtension,
        x509.UnsupportedGeneralNameType,
    ):
        return []
    hosts = [*names.get_values_for_type(x509.DNSName), *names.get_values_for_type(x509.IPAddress)]
    return [str(host) for host in hosts if with_wildcards or "*" not in str(host)]


def encrypt_private_key(pem: bytes, old_password: Callable[[], str], password: bytes) -> bytes:
    """Return the key in ``pem``, encrypted with ``password``. Raises: ValueError."""
    old = old_password().encode() if b"ENCRYPTED" in pem else None
    try:
        key = serialization.load_pem_private_key(pem, old)
    except (TypeError, ValueError, UnsupportedAlgorithm) as error:
        raise ValueError("not a PEM private key") from error
    encryption = serialization.BestAvailableEncryption(password)
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption
    )


def is_self_signed(pem: bytes) -> bool:
    """Whether a chain's first certificate names itself as its issuer."""
    try:
        certificate = x509.load_pem_x509_certificate(pem)
        return certificate.issuer == certificate.subject
    except ValueError, x509.InvalidVersion:
        return False
