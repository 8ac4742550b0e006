"""The messages of `sos trace`, and the filter that selects requests. Pure.

The command polls one core, which passes each ``Poll`` to the gateways of all members. A gateway
answers with a ``Batch``: the matching requests that it has finished since the previous poll.
Nothing is resent. The command detects every loss from the counter in the next batch.
"""

from collections.abc import Mapping
from typing import Annotated, Final

from msgspec import Meta, Struct

from sos.base.text.validation import text_form

TRACES_MAX: Final = 8  # At one time, in each process.
LEASE_S: Final = 20.0  # A trace ends after this long without a poll.

TraceId = Annotated[
    str,
    text_form(
        "[0-9a-f]{1,64}",
        "1 to 64 hexadecimal digits",
        description="A random hexadecimal id of the trace.",
    ),
]
_Text = Annotated[str, Meta(max_length=1024)]
_Status = Annotated[int, Meta(ge=100, le=599)]


class Poll(Struct, frozen=True):
    """Starts or continues a trace of the requests that meet all the given conditions."""

    trace: TraceId
    bucket: Annotated[_Text, Meta(description="Only requests for this bucket.")] = ""
    key: Annotated[_Text, Meta(description="Only requests for this object key.")] = ""
    prefix: Annotated[_Text, Meta(description="Only object keys with this prefix.")] = ""
    access_key: Annotated[_Text, Meta(description="Only requests that name this key.")] = ""
    statuses: Annotated[
        tuple[_Status, ...], Meta(max_length=500, description="Only these HTTP statuses.")
    ] = ()
    slower_than_ms: Annotated[
        float, Meta(ge=0, description="Only requests that took at least this long.")
    ] = 0.0
    stop: Annotated[bool, Meta(description="Ends the trace.")] = False

    def selects(self, fields: Mapping[str, object], latency_s: float) -> bool:
        """Return whether the request with these log fields belongs to the trace."""
        signers = map(fields.get, ("access_key", "claimed_access_key", "parent_access_key"))
        return (
            latency_s * 1000 >= self.slower_than_ms
            and self.bucket in ("", fields["bucket"])
            and self.key in ("", fields["key"])
            and str(fields["key"]).startswith(self.prefix)
            and (not self.statuses or fields["status"] in self.statuses)
            and (not self.access_key or self.access_key in signers)
        )


class Batch(Struct, frozen=True, kw_only=True):
    """One gateway's answer to a poll."""

    trace: TraceId
    gateway: int
    gateway_count: int  # Of its node.
    # Changes if the gateway restarts or the lease expires. None means that it has too many traces.
    recording: str | None
    matched: int = 0  # All requests of this recording so far, including the dropped ones.
    requests: bytes = b"[]"  # A JSON array, which the cores pass on without parsing it.
