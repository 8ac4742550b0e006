"""Restores a corrupt inline body from another member's row.

No log entry is needed. The row gets its original bytes back, so no digest changes.
"""

from typing import Final

from sos.base.errors import Corruption, CorruptRow
from sos.catalog.schema import keys
from sos.catalog.schema.records import CHECKSUM_BYTES, bad_row, is_sealed
from sos.catalog.store.environment import Transaction

# The most wrong bytes in a row that is still repaired in place. Larger damage suggests a
# misdirected write, or a page that two rows share. Rewriting the row would make LMDB free that
# page, which could destroy other data. Zeros are tolerated in any amount: they indicate lost
# sectors, because another page in use would begin with its number.
_CORRUPT_BYTES_MAX: Final = 512


def inline_body_error(error: Corruption) -> CorruptRow | None:
    """Return ``error`` if it concerns the row of an inline body, or else None."""
    return (
        error if isinstance(error, CorruptRow) and error.row_key.startswith(keys.INLINE) else None
    )


def is_original(row_key: bytes, *, corrupt: bytes, offered: bytes) -> bool:
    """Return whether ``offered`` is the original of ``corrupt``, and the damage is confined to it.

    The other member may be at another log index, where the body has another reference count. An
    intact ``offered`` is therefore not enough: either its checksum or all its other bytes must
    equal those of the corrupt row.
    """
    if len(offered) != len(corrupt) or not is_sealed(row_key, offered):
        return False
    if offered[:CHECKSUM_BYTES] != corrupt[:CHECKSUM_BYTES]:
        return offered[CHECKSUM_BYTES:] == corrupt[CHECKSUM_BYTES:]
    wrong = [byte for byte, original in zip(corrupt, offered, strict=True) if byte != original]
    return len(wrong) <= _CORRUPT_BYTES_MAX or not any(wrong)


def restore(transaction: Transaction, row_key: bytes, offered: bytes) -> bool:
    """Restore a row. Return False if it is already intact or has been deleted.

    Raises: Corruption if ``offered`` is not the original; LmdbError.
    """
    corrupt = transaction.get(row_key)
    if corrupt is None or is_sealed(row_key, corrupt):
        return False
    if not is_original(row_key, corrupt=corrupt, offered=offered):
        raise bad_row(row_key, corrupt)
    transaction.put(row_key, offered)
    return True
