"""The layout of the file ``usage_records``: a header, and sections of equal slots. Pure.

Any change of a size moves the later slots, and therefore needs a new ``VERSION``.
"""

from typing import Final

from msgspec import Struct

FILE_NAME: Final = "usage_records"  # No bucket can have this name, so no bucket's folder has it.
MAGIC: Final = b"SOSUSAGE"
VERSION: Final = 1
HEADER_BYTES: Final = 4096
CHECKSUM_BYTES: Final = 4  # At the end of each slot.

MINUTE_S: Final = 60
HOUR_S: Final = 3600
DAY_S: Final = 86400


class Extent(Struct, frozen=True):
    """The size of a section. Each is a multiple of 4 KiB, so that no slot spans two pages."""

    slot_bytes: int
    slot_count: int

    @property
    def size_bytes(self) -> int:
        return self.slot_bytes * self.slot_count


# The time series by the length of their steps. Each has spare slots for a clock that was wrong.
SERIES: Final = {
    MINUTE_S: Extent(slot_bytes=128, slot_count=1536),
    HOUR_S: Extent(slot_bytes=128, slot_count=864),
    DAY_S: Extent(slot_bytes=128, slot_count=416),
}
BUCKETS: Final = Extent(slot_bytes=4096, slot_count=2304)

EXTENTS: Final = (*SERIES.values(), BUCKETS)  # In the order of the file.
FILE_BYTES: Final = HEADER_BYTES + sum(extent.size_bytes for extent in EXTENTS)
