"""The record of the cluster's master keys. It holds their ids, and never a key. Pure.

See docs/internals/catalog.md, "Master keys".
"""

from copy import replace
from typing import Final, NamedTuple

from msgspec import Struct

from sos.base.crypto.key_wrapping import KeyWrapper, WrappedKey
from sos.catalog.schema.layout import base_codec
from sos.catalog.schema.model import AccessKeyRecord

RETIRED_KEYS_KEPT: Final = 100


class MasterKeyState(Struct, frozen=True, kw_only=True):
    """The master keys that the cluster has adopted, and the progress of rewrapping.

    New data keys and secrets are wrapped by ``current``. Rows may still be wrapped by a
    ``previous`` key. No row is wrapped by a ``retired`` key.

    A *pass* visits every row that can hold a wrapped key, and wraps it by ``current``. A pass that
    ends without ``is_dirty`` retires the previous keys.
    """

    current: str
    previous: tuple[str, ...] = ()
    retired: tuple[str, ...] = ()
    position: bytes | None = None  # The row key at which the pass continues. None without a pass.
    is_dirty: bool = False  # During this pass, a row was written that the pass may have missed.
    step: int = 0  # Counts key changes and batches, so that apply can reject an outdated batch.
    rows_scanned: int = 0  # In this pass.
    rows_rewrapped: int = 0  # Since ``current`` was adopted.

    @property
    def key_ids(self) -> tuple[str, ...]:
        """The keys that a node needs in order to read this catalog, and that apply accepts."""
        return (*self.previous, self.current)


class RewrappedRow(NamedTuple):
    """The wrapped key of one row, before and after. ``old`` is empty for an unencrypted secret."""

    row_key: bytes
    old: bytes
    new: bytes


wrapped_key_from: Final = base_codec(WrappedKey).decode


def wrapped_key_fields(wrapped: WrappedKey) -> tuple[str, bytes]:
    """Return the stored form of a wrapped key."""
    return (wrapped.key_id, wrapped.ciphertext)


def with_plain_secret(record: AccessKeyRecord, wrapper: KeyWrapper) -> AccessKeyRecord:
    """Return ``record`` with its secret decrypted. Raises: MasterKeyUnavailable."""
    if record.sealed_secret is None:
        return record
    secret_key = wrapper.unwrap(record.sealed_secret).decode()
    return replace(record, secret_key=secret_key, sealed_secret=None)


def plain_secret(secret: WrappedKey, wrapper: KeyWrapper) -> bytes:
    """Decrypt a secret, unless its key id is "". Raises: MasterKeyUnavailable."""
    return wrapper.unwrap(secret) if secret.key_id else secret.ciphertext
