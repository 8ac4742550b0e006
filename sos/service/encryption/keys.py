"""Creates and opens the data keys of objects and uploads.

A data key is stored only in wrapped form: under the master key for SSE-S3, and under the customer's
key for SSE-C. A wrong customer key fails to unwrap it, so nothing else of that key is stored.
"""

from typing import TYPE_CHECKING, Final

from msgspec import Struct

from sos.base.crypto.cipher import derive
from sos.base.crypto.key_wrapping import KeyWrapper, MasterKey, WrappedKey
from sos.base.names.kms_key import MASTER_KEY_SETTING
from sos.base.text.redaction import repr_without
from sos.base.timing.clock import Clock, IdSource
from sos.catalog.schema.model import Encryption, EncryptionMode
from sos.catalog.schema.security.encryption import SALT_BYTES
from sos.catalog.schema.tables import MASTER_KEYS
from sos.catalog.store.reading.views import View
from sos.service.encryption.blocks import BodyCipher
from sos.service.encryption.key_requests import (
    KEY_BYTES,
    CustomerKey,
    EncryptionRequest,
    NoMasterKey,
    check_customer_key,
)

if TYPE_CHECKING:
    from sos.service.catalog_access.client import CatalogClient

_MD5_BYTES: Final = 16
_KEY_ID_CACHE_S: Final = 0.1


class DataKey(Struct, frozen=True):
    """An unwrapped data key with its stored form. It lives for one request."""

    secret: bytes
    encryption: Encryption
    customer_key: CustomerKey | None = None

    __repr__ = repr_without("secret")

    def body_cipher(self) -> BodyCipher:
        """Return the cipher of an object without parts."""
        return BodyCipher(self.secret, self.encryption.salt)

    def part_cipher(self, number: int, salt: bytes) -> BodyCipher:
        return BodyCipher(self.secret, salt, number)

    def stored_md5(self, md5: bytes) -> bytes:
        """Return the value for the ETag. With SSE-C, it is a keyed hash of the plaintext's MD5.

        The value is independent of the data key, so that a retried write has the same fingerprint.
        """
        if self.customer_key is None:
            return md5
        return derive(self.customer_key.secret, b"sos etag" + md5)[:_MD5_BYTES]


class DataKeys:
    """Creates, unwraps and rewraps data keys. Each gateway has one."""

    def __init__(
        self, catalog: CatalogClient, master_keys: KeyWrapper, *, clock: Clock, ids: IdSource
    ) -> None:
        self._catalog = catalog
        self._master_keys = master_keys
        self._clock = clock
        self._ids = ids
        self._key_id: str | None = None
        self._key_id_until = 0.0

    async def create(self, request: EncryptionRequest) -> DataKey:
        """Return a new data key. Raises: NoMasterKey, Unavailable."""
        random = self._ids.random_bytes(KEY_BYTES + SALT_BYTES)
        secret = random[:KEY_BYTES]
        salt = random[KEY_BYTES:]
        if isinstance(request, CustomerKey):
            wrapped = request.wrap(secret, salt)
            return DataKey(secret, Encryption(EncryptionMode.SSE_C, "", wrapped, salt), request)
        sealed = self._master_keys.wrap(await self.master_key_id(), secret)
        encryption = Encryption(
            EncryptionMode.SSE_S3, sealed.key_id, sealed.ciphertext, salt, request.kms_label
        )
        return DataKey(secret, encryption)

    def open(
        self, encryption: Encryption | None, customer_key: CustomerKey | None
    ) -> DataKey | None:
        """Unwrap the data key of an object or upload, if it has one.

        Raises: CustomerKeyError, MasterKeyUnavailable.
        """
        secret = check_customer_key(encryption, customer_key)
        if encryption is None:
            return None
        return DataKey(secret or self._unwrap(encryption), encryption, customer_key)

    async def master_key_id(self) -> str:
        """Return the id of the master key for new data keys. Raises: NoMasterKey, Unavailable.

        A stale id is harmless, because apply rejects a retired key.
        """
        now = self._clock.monotonic()
        if self._key_id is None or now >= self._key_id_until:
            self._key_id_until = now + _KEY_ID_CACHE_S
            catalog = self._catalog
            self._key_id = catalog.peek(_current_key_id) or await catalog.read(_current_key_id)
        if self._key_id is None:
            raise NoMasterKey(
                f"the cluster has no master key: set {MASTER_KEY_SETTING} on every node"
            )
        return self._key_id

    async def rewrap(self, encryption: Encryption) -> Encryption | None:
        """Wrap an SSE-S3 data key by the current master key. Return None if that changes nothing.

        Raises: MasterKeyUnavailable, Unavailable.
        """
        key_id = self._key_id = await self._catalog.read(_current_key_id)
        if key_id is None or key_id == encryption.key_id:
            return None
        wrapped = self._master_keys.wrap(key_id, self._unwrap(encryption))
        return encryption._replace(key_id=key_id, wrapped_key=wrapped.ciphertext)

    def seal(self, encryption: Encryption, recipient: MasterKey) -> Encryption:
        """Wrap an SSE-S3 data key for a mirror. An SSE-C data key is returned unchanged.

        Raises: MasterKeyUnavailable.
        """
        if encryption.mode is not EncryptionMode.SSE_S3:
            return encryption
        sealed = recipient.wrap(self._unwrap(encryption))
        return encryption._replace(key_id=sealed.key_id, wrapped_key=sealed.ciphertext)

    def _unwrap(self, encryption: Encryption) -> bytes:
        return self._master_keys.unwrap(WrappedKey(encryption.key_id, encryption.wrapped_key))


def _current_key_id(view: View) -> str | None:
    state = view.get(MASTER_KEYS, None)
    return None if state is None else state.current
