"""Wraps ``cryptography``: ChaCha20-Poly1305 (RFC 8439) and certificate dates. Pure."""

from __future__ import annotations

from datetime import datetime

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

__all__ = ["ChaCha20Poly1305", "InvalidTag", "validity"]


def validity(pem: bytes) -> tuple[datetime, datetime] | None:
    """The validity period of a chain's first certificate (RFC 5280 4.1.2.5), or None if invalid."""
    from cryptography import x509  # Imported late, because only HTTPS needs it.

    try:
        certificate = x509.load_pem_x509_certificate(pem)
    except (ValueError, x509.InvalidVersion):
        return None
    return certificate.not_valid_before_utc, certificate.not_valid_after_utc
