"""The part of the status that describes this cluster's mirrors. Pure."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

from msgspec import Struct

from sos.base.durations import approximate_duration
from sos.base.units import format_bytes
from sos.catalog.schema.mirrors import ALL_BUCKETS

LAG_S_MAX: Final = 300  # The threshold of the alert SosMirrorBehind.
MIRRORS_SHOWN_MAX: Final = 10  # By `sos status` and `sos doctor`.
_STATES: Final = ("following", "copying", "paused", "behind", "retrying", "stopped")
_URGENCY: Final = {state: rank for rank, state in enumerate(_STATES)}
_YEAR_9999_S: Final = 253_402_300_799


class MirrorStatus(Struct, frozen=True, kw_only=True):
    """A mirror, or the search for new buckets. See docs/operating/monitoring.md#mirrors."""

    bucket: str
    source: str
    state: str  # One of ``_STATES``, or a state of a later release.
    reached_ms: int | None = None  # By the source's clock. None until the first copy is complete.
    lag_s: int | None = None  # By this cluster's clocks.
    error: str | None = None
    staged_objects: int = 0  # What the unfinished round has received.
    staged_bytes: int = 0

    def urgency(self) -> tuple[int, int]:
        return _URGENCY.get(self.state, 0), self.lag_s or 0

    def describe(self) -> str:
        facts = [self.state]
        if self.reached_ms is not None and self.lag_s is not None:
            reached = describe_reached(self.reached_ms)
            facts.append(f"reached {reached}, lag {approximate_duration(self.lag_s)}")
        elif self.bucket != ALL_BUCKETS:
            facts.append("no complete copy yet")
        if count := self.staged_objects:
            size = format_bytes(self.staged_bytes)
            facts.append(f"{count:,} object{'' if count == 1 else 's'} ({size}) staged")
        name = "new buckets" if self.bucket == ALL_BUCKETS else self.bucket
        text = f"mirror of {name} from {self.source}: {', '.join(facts)}"
        return f"{text}: {self.error}" if self.error else text


def describe_reached(time_ms: int) -> str:
    return f"{datetime.fromtimestamp(min(time_ms // 1000, _YEAR_9999_S), UTC):%F %T} UTC"
