"""Key wrapping: encrypts data keys and secrets under a master key. Pure.

A master key is named by its id, which is derived from the key and reveals nothing about it. The id
is thus also the check value that tells a wrong key from the right one.
"""

from typing import Final, Protocol

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from msgspec import Struct

from sos.base.errors import Unavailable

MASTER_KEY_BYTES: Final = 32
_KEY_ID_BYTES: Final = 8
_SIV_KEY_BYTES: Final = 64


class WrappedKey(Struct, frozen=True):
    """A data key or a secret, encrypted under the master key ``key_id``."""

    key_id: str
    ciphertext: bytes


class MasterKeyUnavailable(Unavailable):
    """This node cannot use a master key. That is a configuration problem, and never damage."""


class KeyWrapper(Protocol):
    """Holds master keys and never reveals them. A key service can implement this interface.

    The catalog says which key is current: see ``sos.catalog.schema.security.master_keys``.
    """

    def key_ids(self) -> tuple[str, ...]:
        """Return the ids of the configured keys, newest last. Too slow to call for each request."""

    def wrap(self, key_id: str, plaintext: bytes) -> WrappedKey:
        """Encrypt ``plaintext``, which is not empty. Raises: MasterKeyUnavailable."""

    def unwrap(self, wrapped: WrappedKey) -> bytes:
        """Return the plaintext. Raises: MasterKeyUnavailable."""


class MasterKey:
    """One master key. It wraps with AES-256-SIV (RFC 5297), which needs no nonce."""

    def __init__(self, key: bytes) -> None:
        assert len(key) == MASTER_KEY_BYTES
        self.key_id = HKDFExpand(SHA256(), _KEY_ID_BYTES, b"sos master key id").derive(key).hex()
        self._siv = AESSIV(HKDFExpand(SHA256(), _SIV_KEY_BYTES, b"sos key wrapping").derive(key))

    def wrap(self, plaintext: bytes) -> WrappedKey:
        return WrappedKey(self.key_id, self._siv.encrypt(plaintext, None))

    def unwrap(self, ciphertext: bytes) -> bytes:
        """Decrypt a key that ``wrap`` has encrypted. Raises: MasterKeyUnavailable."""
        try:
            return self._siv.decrypt(ciphertext, None)
        except InvalidTag as error:
            raise MasterKeyUnavailable(
                f"master key {self.key_id} does not open a key that is recorded under its id"
            ) from error
