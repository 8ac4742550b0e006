"""Describes this cluster's mirrors, and other clusters' mirrors of its buckets. Pure."""

from typing import Final

from msgspec import Struct

from sos.base.reporting.log_text import printable
from sos.base.text.durations import approximate_duration
from sos.base.text.times import format_time
from sos.base.text.units import format_bytes
from sos.shared.mirrors import ALL_BUCKETS, RENEWAL_S_MAX

LAG_S_MAX: Final = 300  # The threshold of the alert SosMirrorBehind.
MIRRORS_SHOWN_MAX: Final = 10  # The limit in `sos status` and `sos doctor`.
OTHER_ACCOUNTS_NOTE: Final = (
    "--all covers one account of the source; other accounts need their own key"
)
FAILING_STATES: Final = ("behind", "retrying", "silent", "stopped")
_STATES: Final = ("following", "copying", "paused", "overdue", *FAILING_STATES)
_URGENCY: Final = {state: rank for rank, state in enumerate(_STATES)}


class MirrorStatus(Struct, frozen=True, kw_only=True):
    """A mirror, or the search for new buckets. See docs/operating/monitoring.md#mirrors."""

    bucket: str
    source: str
    state: str  # One of ``_STATES``, or a state of a later release.
    # Measured by the source's clock. None until the first copy is complete.
    reached_ms: int | None = None
    lag_s: int | None = None  # Measured by this cluster's clocks.
    error: str | None = None
    staged_objects: int = 0  # What the unfinished round has received.
    staged_bytes: int = 0

    def urgency(self) -> tuple[int, int]:
        return _URGENCY.get(self.state, 0), self.lag_s or 0

    def describe(self) -> str:
        facts = [self.state]
        if self.reached_ms is not None and self.lag_s is not None:
            reached = format_time(self.reached_ms)
            facts.append(f"reached {reached}, lag {approximate_duration(self.lag_s)}")
        elif self.bucket != ALL_BUCKETS:
            facts.append("no complete copy yet")
        if count := self.staged_objects:
            size = format_bytes(self.staged_bytes)
            facts.append(f"{count:,} object{'' if count == 1 else 's'} ({size}) staged")
        name = "new buckets" if self.bucket == ALL_BUCKETS else self.bucket
        text = f"mirror of {name} from {self.source}: {', '.join(facts)}"
        return f"{text}: {self.error}" if self.error else text


class RemoteMirror(Struct, frozen=True, kw_only=True):
    """Another cluster's mirror of a bucket here. See docs/operating/monitoring.md#mirrors."""

    cluster: str  # The id that `sos status` shows there.
    state: str
    lag_s: int | None  # An upper bound. None until the first copy is complete.
    contact_s: int  # The time since the last recorded request.
    is_confirmed: bool  # Always true. The commands of 0.9.0 need the field.
    # The public status omits names. It shows each cluster's most urgent mirror, and the number of
    # its mirrors.
    bucket: str = ""
    access_key: str = ""
    bucket_count: int = 1

    def urgency(self) -> tuple[int, int]:
        return _URGENCY.get(self.state, 0), self.lag_s or 0

    def describe(self) -> str:
        # Between two renewals of the lease, the source does not know whether the mirror still runs.
        facts = [] if self.state == "following" else [self.state]
        if self.state == "silent":
            facts = [f"silent for {approximate_duration(self.contact_s)}"]
        if self.lag_s is None:
            facts.append("no complete copy yet")
        else:
            behind = f"at most {approximate_duration(self.lag_s)} behind"
            facts.append(behind if self.lag_s else "up to date")
        if self.state != "silent":
            age, period = map(approximate_duration, (self.contact_s, RENEWAL_S_MAX))
            facts.append(f"last recorded contact {age} ago (recorded every {period})")
        subject = f"{self.bucket} with the key {self.access_key}" if self.bucket else "1 bucket"
        if self.bucket_count > 1:
            subject = f"{self.bucket_count:,} buckets, at worst"
        return printable(f"cluster {self.cluster} mirrors {subject}: {', '.join(facts)}")


class SkippedBucket(Struct, frozen=True, kw_only=True):
    """A bucket of the source that `--all` does not mirror."""

    bucket: str  # Empty for buckets whose names are unknown.
    reason: str
    is_excluded: bool = False  # Whether an operator has ended its mirror.

    def describe(self) -> str:
        effect = f"skips {self.bucket}" if self.bucket else "may skip further buckets"
        return f"--all {effect}: {self.reason}"
