"""The limits of a mirror's record, and the result of comparing it with its source. Pure."""

from typing import Final

from sos.base.wire import Fixed

CA_CHARS_MAX: Final = 16_384
ALL_BUCKETS: Final = "*"  # Names the record that adds a mirror for each bucket of its source.
RENEWAL_S_MAX: Final = 300  # Renewals distinguish an idle mirror from one that no longer exists.


class Mismatch(Fixed, frozen=True):
    """``original`` and ``copy`` are digests of each side's ``Facts``, or empty if absent."""

    key: str
    problem: str
    original: bytes
    copy: bytes


class Comparison(Fixed, frozen=True):
    """What the target reports to `sos mirror verify` about some keys."""

    equal: int
    mismatches: tuple[Mismatch, ...]
    cursor: str | None = None
