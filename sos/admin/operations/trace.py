"""The operation that `sos trace` polls."""

from __future__ import annotations

from sos.admin.operations.declaration import Audit, AuthPolicy, Barrier, Operation
from sos.admin.operations.resources import (
    LIST,
    Lookup,
    OnBuckets,
)
from sos.base.admin_actions import Admin
from sos.base.trace import Poll


class StrictPoll(Poll, frozen=True, forbid_unknown_fields=True):
    """A poll from a client, in which a misspelled filter is an error."""


POLL_TRACE = Operation(
    "POST",
    "/trace",
    body=StrictPoll,
    needs=Admin.CLUSTER,
    resource=OnBuckets(Lookup.BUCKET_OR_ALL, LIST),
    audit=Audit(
        "trace",
        arguments=("trace", "bucket", "key", "prefix", "stop"),
        is_polled=True,
        poller="trace",
    ),
    auth=AuthPolicy(barrier=Barrier.BEST_EFFORT),  # A trace is most useful during an outage.
)
