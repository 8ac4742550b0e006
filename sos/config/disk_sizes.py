"""Scales the disk reserve and the journal's sizes down for a small disk."""

from typing import Final

from msgspec import Struct

from sos.base.limits import (
    JOURNAL_KEPT_BYTES_MAX,
    JOURNAL_KEPT_BYTES_MIN,
    JOURNAL_SEGMENT_BYTES,
    MIB,
)
from sos.config.model import Config, TestConfig
from sos.host.filesystem import files

_DEFAULTS: Final = TestConfig()
_BESIDE_SEGMENT_BYTES: Final = 16 * MIB  # For catalog pages written while a segment fills.


class DiskSizes(Struct, frozen=True, kw_only=True):
    """Sizes in bytes.

    With less free space than ``reserve``, a node refuses new writes. With less than ``floor``, it
    also refuses log entries.
    """

    reserve: int
    floor: int
    segment: int
    journal_kept_min: int
    journal_kept_max: int


def disk_sizes(config: Config) -> DiskSizes:
    """The sizes for the disk of the data directory, which must exist."""
    space = files.space(config.node.data)
    return sizes_for(space.total_bytes, config.test, config.node.journal_bytes)


def sizes_for(
    total_bytes: int, test: TestConfig, journal_bytes: int = JOURNAL_KEPT_BYTES_MIN
) -> DiskSizes:
    """The sizes for a disk of ``total_bytes``. Values that a test has set are not scaled.

    The defaults apply from 8 GiB. On a smaller disk, the reserve must still hold one journal
    segment, so that deletes can be logged.
    """
    reserve = test.disk_reserve_bytes
    if reserve == _DEFAULTS.disk_reserve_bytes:
        reserve = min(reserve, total_bytes // 8)
    segment = test.journal_segment_bytes
    if segment == JOURNAL_SEGMENT_BYTES:
        segment = min(segment, total_bytes // 64)
    kept = test.journal_kept_bytes
    if kept == JOURNAL_KEPT_BYTES_MIN:
        kept = min(journal_bytes, total_bytes // 8)
    return DiskSizes(
        reserve=reserve,
        # Below this even a delete may not fit, because it may start a journal segment.
        floor=min(reserve // 4, segment + _BESIDE_SEGMENT_BYTES),
        segment=segment,
        journal_kept_min=kept,
        journal_kept_max=max(kept, min(JOURNAL_KEPT_BYTES_MAX, total_bytes // 4)),
    )
