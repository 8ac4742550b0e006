"""Describes a clock that differs from the trusted time, for the status and the doctor. Pure."""

from __future__ import annotations

from msgspec import Struct

from sos.base.text.durations import describe_duration
from sos.base.text.times import format_time


class ClockStatus(Struct, frozen=True, kw_only=True):
    """A jump of the members' clocks that the trusted time has not followed yet."""

    trusted_ms: int = 0
    offset_s: int = 0  # How far the clocks are ahead of the trusted time. Negative if behind.
    # The running time until the store accepts the clocks. None if it will not do so by itself.
    accepted_in_s: int | None = None

    @property
    def may_be_downtime(self) -> bool:
        """Whether the store may simply have been switched off, and will resume by itself."""
        return self.offset_s > 0 and self.accepted_in_s is not None

    def describe(self) -> str:
        distance = describe_duration(abs(self.offset_s), units_max=2)
        shown = format_time(self.trusted_ms + self.offset_s * 1000)
        relation = "ahead of" if self.offset_s > 0 else "behind"
        effect = (
            "lifecycle rules, history and locks keep to the trusted time"
            if self.offset_s > 0
            else "new objects get the trusted time, and expiry waits"
        )
        return (
            f"the clock shows {shown}, which is {distance} {relation} the store's trusted time, "
            f"so {effect}"
        )

    def advice(self) -> str:
        accept = "turn on NTP, or run `sos cluster accept-clock`"
        if self.accepted_in_s is not None:
            wait = describe_duration(max(self.accepted_in_s, 60), units_max=2)
            accept = (
                f"the store accepts it after running for {wait} more; to end the wait, {accept}"
            )
        right = "is right, as after downtime or a restore" if self.offset_s > 0 else "is right"
        return f"if the clock is wrong, set it, and nothing else is needed. If it {right}, {accept}"
