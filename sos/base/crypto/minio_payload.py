"""The encryption that MinIO's admin clients apply to bodies with credentials.

A payload is a salt, an algorithm byte and a nonce, followed by pieces of 16 KiB with one tag each.
The key is derived from the caller's secret key, which takes 64 MiB and blocks the thread.
"""

import hashlib
import os
from collections.abc import Iterator
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

_SALT_BYTES: Final = 32
_NONCE_BYTES: Final = 8
_HEADER_BYTES: Final = _SALT_BYTES + 1 + _NONCE_BYTES
_PIECE_BYTES: Final = 16 * 1024
_TAG_BYTES: Final = 16
_ARGON2_AES, _ARGON2_CHACHA, _PBKDF2_AES = range(3)


def encrypt(data: bytes, secret: str) -> bytes:
    assert data, "a payload has at least one piece"
    header = os.urandom(_SALT_BYTES) + bytes([_ARGON2_AES]) + os.urandom(_NONCE_BYTES)
    cipher = _cipher(header, secret)
    pieces = _pieces(cipher, header[-_NONCE_BYTES:], data, _PIECE_BYTES)
    return header + b"".join(cipher.encrypt(*piece) for piece in pieces)


def has_header(data: bytes) -> bool:
    """Return whether ``data`` can be a payload. Text cannot, because of the algorithm byte."""
    return len(data) >= _HEADER_BYTES + _TAG_BYTES and data[_SALT_BYTES] <= _PBKDF2_AES


def decrypt(payload: bytes, secret: str) -> bytes:
    """Decrypt a whole payload, including its header. Raises: ValueError."""
    if not has_header(payload):
        raise ValueError("the body is not encrypted as MinIO's clients do it")
    header = payload[:_HEADER_BYTES]
    return decrypt_stream(_cipher(header, secret), header[-_NONCE_BYTES:], payload[_HEADER_BYTES:])


def decrypt_stream(cipher: AESGCM | ChaCha20Poly1305, nonce: bytes, data: bytes) -> bytes:
    """Decrypt the pieces that follow a header. Raises: ValueError."""
    if not data:
        raise ValueError("the body ends after its header")
    pieces = _pieces(cipher, nonce, data, _PIECE_BYTES + _TAG_BYTES)
    try:
        return b"".join(cipher.decrypt(*piece) for piece in pieces)
    except InvalidTag as error:
        raise ValueError("the body is damaged, or encrypted with another secret key") from error


def _cipher(header: bytes, secret: str) -> AESGCM | ChaCha20Poly1305:
    salt = header[:_SALT_BYTES]
    algorithm = header[_SALT_BYTES]
    if algorithm == _PBKDF2_AES:
        return AESGCM(hashlib.pbkdf2_hmac("sha256", secret.encode(), salt, 8192))
    derivation = Argon2id(salt=salt, length=32, iterations=1, lanes=4, memory_cost=64 * 1024)
    key = derivation.derive(secret.encode())
    return AESGCM(key) if algorithm == _ARGON2_AES else ChaCha20Poly1305(key)


def _pieces(
    cipher: AESGCM | ChaCha20Poly1305, nonce: bytes, data: bytes, size: int
) -> Iterator[tuple[bytes, bytes, bytes]]:
    """Yield each piece's nonce, content and associated data, which marks the last piece."""
    tag = cipher.encrypt(nonce + bytes(4), b"", None)
    for number, start in enumerate(range(0, len(data), size), 1):
        flag = b"\x80" if start + size >= len(data) else b"\x00"
        yield nonce + number.to_bytes(4, "little"), data[start : start + size], flag + tag
