"""The sizes of encrypted bodies, and the stored form of an ``Encryption``. Pure.

Records, listings and quotas count plaintext bytes. Inline bodies and blobs hold ciphertext, which
is longer by one tag for each block. ``sos.service.encryption.blocks`` has the cipher.
"""

from typing import Final

from sos.base.limits import KIB
from sos.catalog.schema.fields import exact_bytes, items, number, refuse, text
from sos.catalog.schema.model import Encryption, EncryptionMode, ObjectRecord, PartRecord

PLAIN_BLOCK_BYTES: Final = 64 * KIB
TAG_BYTES: Final = 16
STORED_BLOCK_BYTES: Final = PLAIN_BLOCK_BYTES + TAG_BYTES
SALT_BYTES: Final = 16
_WRAPPED_KEY_BYTES_MAX: Final = 1 * KIB
_MODES: Final = {mode.value: mode for mode in EncryptionMode}


def stored_size(plain_bytes: int) -> int:
    """Return the size of the ciphertext of a body. An empty body has no blocks."""
    return plain_bytes + TAG_BYTES * -(-plain_bytes // PLAIN_BLOCK_BYTES)


def plain_size(stored_bytes: int) -> int:
    """Invert ``stored_size``. Any size is accepted, because apply must not fail."""
    blocks, rest = divmod(stored_bytes, STORED_BLOCK_BYTES)
    return blocks * PLAIN_BLOCK_BYTES + max(rest - TAG_BYTES, 0)


def body_size(record: ObjectRecord | PartRecord) -> int:
    """Return the size of the inline body or the blob that ``record`` references."""
    is_encrypted = record.salt if isinstance(record, PartRecord) else record.encryption
    return stored_size(record.size_bytes) if is_encrypted else record.size_bytes


def encryption_fields(encryption: Encryption) -> tuple[int, str, bytes, bytes]:
    """Return the base form of an ``Encryption``, which omits the later field ``kms_label``."""
    mode = encryption.mode._value_  # ``value`` is a slow property.
    return (mode, encryption.key_id, encryption.wrapped_key, encryption.salt)


def encryption_from(value: object) -> Encryption:
    """Decode the output of ``encryption_fields``. Raises: PackingError, ValueError, KeyError."""
    mode, key_id, wrapped_key, salt = items(value)
    if type(wrapped_key) is not bytes or len(wrapped_key) > _WRAPPED_KEY_BYTES_MAX:
        raise refuse("wrapped key")
    return Encryption(
        _MODES[number(mode)], text(key_id), wrapped_key, exact_bytes(salt, SALT_BYTES)
    )
