"""A small body that has rotted here is put back as it was, from the row of another member (docs/decisions/0109).

No entry of the log is needed, for nothing changes that members compare: the row gets its own old bytes.
"""

from __future__ import annotations

from typing import Final

from sos.base.errors import BadRow, Corruption
from sos.catalog.schema import keys
from sos.catalog.schema.records import CHECKSUM_BYTES, bad_row, is_sealed
from sos.catalog.store.environment import Transaction

# More is rather a page that two rows share, or a write that went astray: LMDB must not free such pages.
# Zeros alone are lost sectors: a page in use begins with its number.
_ROTTEN_BYTES_MAX: Final = 512


def bad_small_body(error: Corruption) -> BadRow | None:
    """``error``, if it is about the row of a small body."""
    return error if isinstance(error, BadRow) and error.row_key.startswith(keys.INLINE) else None


def is_original(row_key: bytes, *, rotten: bytes, offered: bytes) -> bool:
    """Whether ``offered`` is what the value ``rotten`` was, and little else can be damaged.

    The other member may be at another index, and count other references: so the checksum must be the same, or all the rest.
    """
    if len(offered) != len(rotten) or not is_sealed(row_key, offered):
        return False
    if offered[:CHECKSUM_BYTES] != rotten[:CHECKSUM_BYTES]:
        return offered[CHECKSUM_BYTES:] == rotten[CHECKSUM_BYTES:]
    wrong = [byte for byte, sound in zip(rotten, offered, strict=True) if byte != sound]
    return len(wrong) <= _ROTTEN_BYTES_MAX or not any(wrong)


def restore(transaction: Transaction, row_key: bytes, offered: bytes) -> bool:
    """False: the row is sound by now, or gone. Raises: Corruption, if ``offered`` is not its original; LmdbError."""
    rotten = transaction.get(row_key)
    if rotten is None or is_sealed(row_key, rotten):
        return False
    if not is_original(row_key, rotten=rotten, offered=offered):
        raise bad_row(row_key, rotten)
    transaction.put(row_key, offered)
    return True
