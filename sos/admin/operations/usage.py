"""The operation that returns the whole store's usage records."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from sos.admin.operations.declaration import Audit, AuthPolicy, Barrier, Operation

UsageRange = Literal["hour", "day", "month", "year"]
MissingReason = Literal["unreachable", "no_answer"]


class UsageQuery(Struct, frozen=True, forbid_unknown_fields=True):
    range: Annotated[UsageRange, Meta(description="The period, which ends now.")] = "hour"


class UsageTotals(Struct, frozen=True, kw_only=True):
    """The traffic of the whole range."""

    requests: int
    errors: int
    received_bytes: int
    sent_bytes: int
    p50_ms: float | None
    p99_ms: float | None


class MissingMember(Struct, frozen=True, kw_only=True):
    """A member whose traffic the report lacks, over the whole range."""

    name: str  # The path, for a drive.
    reason: MissingReason


class UsageReport(Struct, frozen=True, kw_only=True):
    """Columns with a value for each step, oldest first. None means that the value is unknown."""

    range: UsageRange
    start_s: int  # The Unix time at which the first step starts.
    step_s: int
    now_s: int  # A time within the last step.
    requests_per_s: list[float | None]
    errors_per_s: list[float | None]
    received_bytes_per_s: list[float | None]
    sent_bytes_per_s: list[float | None]
    p50_ms: list[float | None]
    p99_ms: list[float | None]
    usable_bytes: list[int | None]
    raw_bytes: list[int | None]
    raw_used_bytes: list[int | None]
    is_incomplete: list[bool]  # Whether a member ran whose traffic the step may lack.
    totals: UsageTotals
    missing: list[MissingMember]


SHOW_USAGE = Operation(
    "GET",
    "/usage",
    body=UsageQuery,
    reply=UsageReport,
    auth=AuthPolicy(barrier=Barrier.BEST_EFFORT, accepts_any_key=True),
    audit=Audit("usage.show", arguments=("range",), is_polled=True),
)
