"""Describes jumps of the clock, for the status, the doctor and `accept-clock`. Pure."""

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
        accept = "run `sos cluster accept-clock`, which first shows what would expire"
        if self.accepted_in_s is not None:
            wait = describe_duration(max(self.accepted_in_s, 60), units_max=2)
            accept = (
                f"the store accepts it after running for {wait} more; to end the wait, {accept}"
            )
        right = "is right, as after downtime or a restore" if self.offset_s > 0 else "is right"
        return f"if the clock is wrong, set it, and nothing else is needed. If it {right}, {accept}"


class DueCounts(Struct, frozen=True):
    """What a decision about the clock makes due, once no pause of the lifecycle holds it."""

    locks: int = 0
    versions: int = 0
    history_states: int = 0
    snapshots: int = 0

    def describe(self) -> str:
        return (
            f"locks {self.locks:,}, versions {self.versions:,}, states of history "
            f"{self.history_states:,}, snapshots {self.snapshots:,}"
        )


class DoubtedJump(Struct, frozen=True, kw_only=True):
    """A forward jump before which the clock may have been behind."""

    id: str
    since_ms: int  # Dates from this time on may be too early.
    end_ms: int
    size_s: int
    is_confirmable: bool  # At least a part of it may be downtime.
    due: DueCounts | None = None  # In a dry run, what confirming it adds to the jumps before it.

    def describe(self) -> str:
        size = describe_duration(self.size_s, units_max=2)
        return (
            f"the clock jumped forward by {size} to {format_time(self.end_ms)}, so the locks and "
            f"the expiry of what was written since {format_time(self.since_ms)} are up to that late"
        )
