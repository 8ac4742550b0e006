"""The operation that `sos trace` polls."""

from typing import Any

from msgspec import Struct

from sos.admin.operations.codes import Code
from sos.admin.operations.declaration import Audit, AuthPolicy, Barrier, Operation
from sos.admin.operations.resources import LIST, Lookup, OnBuckets
from sos.base.names.admin_actions import Admin
from sos.base.reporting.trace import Poll


class StrictPoll(Poll, frozen=True, forbid_unknown_fields=True):
    """A poll from a client, in which a misspelled filter is an error."""


class GatewayBatch(Struct, frozen=True, kw_only=True):
    """A ``sos.base.reporting.trace.Batch`` as the admin port returns it."""

    node: str
    gateway: int
    gateway_count: int
    recording: str | None
    matched: int
    requests: list[dict[str, Any]]


class TracePage(Struct, frozen=True):
    """The response to one poll."""

    members: dict[str, str | None]
    batches: list[GatewayBatch]


POLL_TRACE = Operation(
    "POST",
    "/trace",
    body=StrictPoll,
    reply=TracePage,
    errors=(Code.CONFLICT,),
    needs=Admin.CLUSTER,
    resource=OnBuckets(Lookup.BUCKET_OR_ALL, LIST),
    audit=Audit(
        "trace",
        arguments=("trace", "bucket", "key", "prefix", "stop"),
        is_polled=True,
        poller="trace",
    ),
    auth=AuthPolicy(barrier=Barrier.BEST_EFFORT),  # A trace is most useful during an outage.
    always_sends=("bucket", "key", "prefix", "stop"),
)
