"""Decrypts what MinIO has encrypted with SSE-S3 or SSE-KMS. Pure.

The KMS key seals a data key, which seals the object's own key. That key, or one derived from it,
encrypts the body, the MD5 and the checksum (MinIO's Security Overview, "Server-Side Encryption").

All ciphertext has the format DARE 2.0: packages of a header, up to 64 KiB and a tag. The header has
a version, a cipher, the length minus 1, and a nonce whose first bit marks the last package.
"""

import hmac
from collections.abc import Iterable, Iterator
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

SEAL_ALGORITHM: Final = b"DAREv2-HMAC-SHA256"
_HEADER_BYTES: Final = 16
_OVERHEAD_BYTES: Final = _HEADER_BYTES + 16
_PACKAGE_BYTES: Final = 64 * 1024 + _OVERHEAD_BYTES
_CIPHERS: Final[dict[bytes, type[AESGCM | ChaCha20Poly1305]]] = {
    b"\x20\x00": AESGCM,
    b"\x20\x01": ChaCha20Poly1305,
}
_LAST_PACKAGE: Final = 0x80


def unseal_object_key(sealed: bytes, data_key: bytes, iv: bytes, mode: str, path: str) -> bytes:
    """``mode`` is "SSE-S3" or "SSE-KMS", and ``path`` is BUCKET/KEY. Raises: ValueError."""
    return decrypt_value(data_key, iv + mode.encode() + SEAL_ALGORITHM + path.encode(), sealed)


def derived_key(key: bytes, purpose: bytes) -> bytes:
    return hmac.digest(key, purpose, "sha256")


def decrypt_value(key: bytes, purpose: bytes, data: bytes) -> bytes:
    """Decrypt a short value with the key derived for ``purpose``. Raises: ValueError."""
    return b"".join(decrypt_blocks(derived_key(key, purpose), [data], len(data)))


def plaintext_size(size_bytes: int) -> int:
    """Raises: ValueError if no ciphertext has this size."""
    if 0 < size_bytes % _PACKAGE_BYTES <= _OVERHEAD_BYTES:
        raise ValueError("its size is not that of encrypted data")
    package_count = -(-size_bytes // _PACKAGE_BYTES)
    return size_bytes - package_count * _OVERHEAD_BYTES


def decrypt_blocks(key: bytes, blocks: Iterable[bytes], size_bytes: int) -> Iterator[bytes]:
    """Yield the verified plaintext of ``size_bytes`` of ciphertext. Raises: ValueError."""
    pending = b""
    done_bytes = 0
    for block in blocks:
        pending += block
        is_at_end = done_bytes + len(pending) == size_bytes
        ready_bytes = len(pending) if is_at_end else len(pending) - len(pending) % _PACKAGE_BYTES
        plaintexts = []
        for start in range(0, ready_bytes, _PACKAGE_BYTES):
            package = pending[start : start + _PACKAGE_BYTES]
            number = done_bytes // _PACKAGE_BYTES
            done_bytes += len(package)
            plaintexts.append(_open(key, package, number, is_last=done_bytes == size_bytes))
        pending = pending[ready_bytes:]
        if plaintexts:
            yield b"".join(plaintexts)
    assert done_bytes == size_bytes, "the blocks add up to the size"


def _open(key: bytes, package: bytes, number: int, *, is_last: bool) -> bytes:
    cipher = _CIPHERS.get(package[:2])
    if cipher is None or len(package) <= _OVERHEAD_BYTES:
        raise ValueError("an encrypted package has an invalid header")
    if bool(package[4] & _LAST_PACKAGE) != is_last:
        raise ValueError("the encrypted data does not end with its last package")
    counter = int.from_bytes(package[12:_HEADER_BYTES], "little") ^ number
    nonce = package[4:12] + counter.to_bytes(4, "little")
    try:
        return cipher(key).decrypt(nonce, package[_HEADER_BYTES:], package[:4])
    except InvalidTag as error:
        raise ValueError("an encrypted package fails its authentication") from error
