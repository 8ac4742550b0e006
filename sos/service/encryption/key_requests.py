"""The key that a request asks for, and the reasons why it cannot be used. Pure."""

from enum import Enum
from typing import Final

from msgspec import Struct

from sos.base.crypto.cipher import AESGCM, NONCE_BYTES, InvalidTag, derive
from sos.base.errors import SosError, Unavailable
from sos.base.text.redaction import repr_without
from sos.catalog.schema.model import Encryption, EncryptionMode, KmsLabel

KEY_BYTES: Final = 32
_NONCE: Final = bytes(NONCE_BYTES)  # Each wrapping key is derived for one data key.


class CustomerKey(Struct, frozen=True):
    """The 256-bit key of an SSE-C request. Its ``repr`` does not show the key."""

    secret: bytes

    __repr__ = repr_without("secret")

    def wrap(self, data_key: bytes, salt: bytes) -> bytes:
        return self._cipher(salt).encrypt(_NONCE, data_key, None)

    def unwrap(self, encryption: Encryption) -> bytes:
        """Return the data key. Raises: CustomerKeyWrong."""
        try:
            return self._cipher(encryption.salt).decrypt(_NONCE, encryption.wrapped_key, None)
        except InvalidTag as error:
            raise CustomerKeyWrong("it is encrypted with another customer key") from error

    def _cipher(self, salt: bytes) -> AESGCM:
        assert len(self.secret) == KEY_BYTES
        return AESGCM(derive(self.secret, b"sos data key" + salt))


class ServerKey(Enum):
    """Requests the master key. The value is the label that the object gets."""

    SSE_S3 = None
    SSE_KMS = KmsLabel.WITHOUT_BUCKET_KEY
    SSE_KMS_BUCKET_KEY = KmsLabel.WITH_BUCKET_KEY

    @classmethod
    def kms(cls, *, has_bucket_key: bool) -> ServerKey:
        return cls.SSE_KMS_BUCKET_KEY if has_bucket_key else cls.SSE_KMS

    @property
    def kms_label(self) -> KmsLabel | None:
        return self.value if isinstance(self.value, KmsLabel) else None


SSE_S3: Final = ServerKey.SSE_S3
EncryptionRequest = ServerKey | CustomerKey


def kms_label_of(request: EncryptionRequest | None) -> KmsLabel | None:
    """Return the label of an object that is written with ``request``."""
    return request.kms_label if isinstance(request, ServerKey) else None


class NoMasterKey(Unavailable):
    """A request needs SSE-S3, and the cluster has not adopted a master key."""


class CustomerKeyError(SosError):
    """The customer key of a request does not fit its object or upload. Nothing was changed."""


class CustomerKeyMissing(CustomerKeyError):
    """The object or upload uses SSE-C, and the request has no key."""


class CustomerKeyWrong(CustomerKeyError):
    """The object or upload was encrypted with another key."""


class CustomerKeyNotApplicable(CustomerKeyError):
    """The request has a key, and the object or upload does not use SSE-C."""


def check_customer_key(
    encryption: Encryption | None, customer_key: CustomerKey | None
) -> bytes | None:
    """Check a request's key against an object or upload. Return the data key if it uses SSE-C.

    Raises: CustomerKeyError.
    """
    if encryption is None or encryption.mode is not EncryptionMode.SSE_C:
        if customer_key is not None:
            raise CustomerKeyNotApplicable("it is not encrypted with a customer key")
        return None
    if customer_key is None:
        raise CustomerKeyMissing("it is encrypted with a customer key")
    return customer_key.unwrap(encryption)
