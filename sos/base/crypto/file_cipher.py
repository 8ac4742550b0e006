"""Wraps ``cryptography`` for encrypted files: scrypt (RFC 7914) and AES-256-GCM. Pure."""

from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from sos.base.checksum import Buffer

KEY_BYTES: Final = 32
TAG_BYTES: Final = 16
_NONCE_BYTES: Final = 12


def stretch_passphrase(passphrase: bytes, salt: bytes, *, n: int, r: int, p: int) -> bytes:
    """Derive a key with scrypt, which takes ``128 * n * r`` bytes of memory."""
    return Scrypt(salt=salt, length=KEY_BYTES, n=n, r=r, p=p).derive(passphrase)


class FileCipher:
    """Encrypts the blocks of one file, with a key derived from its name (RFC 5869 2.3).

    A block's nonce is its offset, so a name must never be used for two different contents.
    """

    def __init__(self, master_key: bytes, name: str) -> None:
        self._aead = AESGCM(HKDFExpand(SHA256(), KEY_BYTES, name.encode()).derive(master_key))

    def seal(self, offset: int, data: Buffer) -> bytes:
        """Return the ciphertext, followed by its tag."""
        return self._aead.encrypt(offset.to_bytes(_NONCE_BYTES, "big"), data, None)

    def unseal(self, offset: int, block: Buffer) -> bytes | None:
        """Return the plaintext, or None if the block is not authentic."""
        try:
            return self._aead.decrypt(offset.to_bytes(_NONCE_BYTES, "big"), block, None)
        except InvalidTag:
            return None
