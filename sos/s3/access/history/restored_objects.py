"""The condition keys of a write that shares the bytes of a stored object. Pure.

A transaction's copy, an undo and a rollback keep the encryption, the storage class and the tags of
the object. Policies therefore see these properties, and never the request's own headers.
"""

from typing import Final

from sos.catalog.schema.model import STANDARD_CLASS, KmsLabel, ObjectRecord
from sos.catalog.schema.security.condition_keys import (
    KMS_KEY_ID,
    LOCK_KEY_PREFIX,
    REQUEST_TAG_PREFIX,
    TAG_KEYS,
)
from sos.s3.access.policy.context import ENCRYPTION_CONTEXTS, context_of_encryption
from sos.s3.protocol.encryption import BUCKET_KEY_HEADER
from sos.s3.protocol.metadata import STORAGE_CLASS_HEADER

_CLASS_KEY: Final = f"s3:{STORAGE_CLASS_HEADER}"
_STORED_KEYS: Final = (_CLASS_KEY, KMS_KEY_ID, *sorted(set().union(*ENCRYPTION_CONTEXTS)))
# How the condition keys start whose values can differ between the objects of one rollback.
OBJECT_KEYS: Final = (*_STORED_KEYS, REQUEST_TAG_PREFIX, TAG_KEYS, LOCK_KEY_PREFIX)


def context_of_stored(record: ObjectRecord) -> dict[str, str | None]:
    """Return the keys for the encryption and the storage class. None removes a request's key."""
    storage_class = record.headers.storage_class
    label = None if record.encryption is None else record.encryption.kms_label
    return {
        **dict.fromkeys(_STORED_KEYS),
        **context_of_encryption(record.encryption),
        f"s3:{BUCKET_KEY_HEADER}": "true" if label is KmsLabel.WITH_BUCKET_KEY else "false",
        _CLASS_KEY: None if storage_class == STANDARD_CLASS else storage_class,
    }
