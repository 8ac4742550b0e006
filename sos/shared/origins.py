"""The digest that identifies where an imported or mirrored version comes from. Pure."""

import hashlib
from typing import Final

from sos.base.packing import pack

ORIGIN_BYTES: Final = 16  # The length of the digest that identifies the source of an import.


def origin_of(*identity: str | int | bytes, is_restored: bool = False) -> bytes:
    """Return the origin of a version, from values that change whenever its bytes do."""
    digest = hashlib.blake2b(pack(identity), digest_size=ORIGIN_BYTES - 1).digest()
    return bytes([is_restored]) + digest
