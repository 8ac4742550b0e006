"""ChaCha20-Poly1305 (RFC 8439): the one door to ``cryptography``."""

from __future__ import annotations

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

__all__ = ["ChaCha20Poly1305", "InvalidTag"]
