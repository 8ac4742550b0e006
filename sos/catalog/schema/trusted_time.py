"""The store's trusted time, and what the store knows about wrong clocks. Pure.

``sos.cluster.time`` decides what the record says. The rules only read it, through
``sos.catalog.rules.trusted_time``.
"""

from typing import Annotated, Final, NamedTuple

from msgspec import Struct

from sos.base.features import LEVEL_SAFE_DEFAULTS, LEVEL_TRUSTED_TIME
from sos.catalog.schema.fields import Codec, number
from sos.catalog.schema.footprints import footprint, no_keys
from sos.shared.since import Since

# Times that differ by no more than this agree. A smaller jump of the clock goes unnoticed.
TOLERANCE_MS: Final = 60_000
# The leader puts a new record in front of any command that would find one of this age.
RECORD_AGE_MS_MAX: Final = TOLERANCE_MS // 2


def _signed_number(item: object) -> int:
    return -number(-item) if type(item) is int and item < 0 else number(item)


class ClockJump(NamedTuple):
    """At the trusted time ``at_ms``, the clock moved by ``size_ms`` against the trusted time."""

    at_ms: int
    size_ms: Annotated[int, Codec(_signed_number)]
    # If the clock turns out to be ahead of the trusted time, the dates that writes got since this
    # time are too early. None if the store may simply have been switched off.
    doubted_since_ms: int | None = None
    downtime_ms: Annotated[int, Since(LEVEL_SAFE_DEFAULTS)] = 0  # As in ``WrongDates``.


class WrongDates(NamedTuple):
    """A period, in true time, in which writes got wrong dates.

    The dates were too early by up to ``early_ms``, or too late by up to ``late_ms``.
    """

    start_ms: int
    end_ms: int
    early_ms: int = 0
    late_ms: int = 0
    # The part of ``early_ms`` that no step back explains. The operator may confirm it as downtime.
    downtime_ms: Annotated[int, Since(LEVEL_SAFE_DEFAULTS)] = 0

    @property
    def jump_id(self) -> str:
        """Names the jump that made the dates too early. A merged period gets a new name."""
        return f"{(self.end_ms - self.early_ms) // 1000}+{self.early_ms // 1000}"


class TrustedTime(Struct, frozen=True, kw_only=True):
    """A time that has certainly been reached, and how the clock differs from it."""

    trusted_ms: int
    revision: int = 0  # Rises whenever ``jumps`` changes, and with a confirmation.
    # The jumps that are not accepted yet, the oldest first. A backward jump is the only one.
    jumps: tuple[ClockJump, ...] = ()
    # The last large jump that was accepted. A later jump may undo it.
    accepted: ClockJump | None = None
    # The kernel has not reported the clock as synchronized since this date. None while it does.
    unconfirmed_since_ms: int | None = None
    wrong_dates: tuple[WrongDates, ...] = ()  # The oldest first.
    # The last step back of the clock. If the clock returns, the dates since then were too early.
    step_back: ClockJump | None = None

    @property
    def offset_ms(self) -> int:
        """How far the clock is ahead of the trusted time. It is negative if the clock is behind."""
        return sum(jump.size_ms for jump in self.jumps)

    @property
    def earlier_ms(self) -> int:
        """The earlier of the trusted time and the clock. Expiry uses this time."""
        return self.trusted_ms + min(self.offset_ms, 0)

    @property
    def later_ms(self) -> int:
        """The later of the trusted time and the clock. Writes get this time as their date."""
        return self.trusted_ms + max(self.offset_ms, 0)


@Since(LEVEL_TRUSTED_TIME)
@footprint(no_keys)
class RecordTime(Struct, frozen=True, kw_only=True):
    """Replace the record, unless it has changed since the proposer read ``if_revision``."""

    time: TrustedTime
    if_revision: int | None  # None if there was no record.
