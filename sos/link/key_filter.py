"""The Bloom filter in which a core tells its gateways which keys have unapplied writes. Pure.

A filter is an integer. It may contain keys that were never added, but it lacks none that were.
"""

from typing import Final
from zlib import crc32

FILTER_BYTES: Final = 512  # With 100 keys, one other key in 400 seems to be among them.
_BITS: Final = 8 * FILTER_BYTES
NO_KEYS: Final = 0
ALL_KEYS: Final = (1 << _BITS) - 1

type BucketAndKey = tuple[str, str]


def filter_of(key: BucketAndKey) -> int:
    """Return the filter of one key. The ``|`` operator unites filters."""
    digest = crc32("/".join(key).encode(errors="surrogatepass"))
    return 1 << digest % _BITS | 1 << digest // _BITS % _BITS


def may_contain(keys: int, key: BucketAndKey) -> bool:
    bits = filter_of(key)
    return keys & bits == bits
