"""The routes that pause and resume lifecycle rules."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated, Literal

from msgspec import Meta, Struct

from sos.admin.audit import Audit
from sos.admin.messages import Response, json_response
from sos.admin.routes.table import ROUTES, Page
from sos.admin.routing import Call

_Bucket = Annotated[
    Annotated[str, Meta(min_length=1, max_length=63)] | None,
    Meta(description="The name of the bucket, or null for the whole cluster."),
]
_Reason = Literal["operator", "restore", "import"]


class Pause(Struct, frozen=True, forbid_unknown_fields=True):
    bucket: _Bucket = None
    reason: Annotated[_Reason, Meta(description="What pauses the rules.")] = "operator"


class Resumption(Struct, frozen=True, forbid_unknown_fields=True):
    bucket: _Bucket = None
    reason: Annotated[_Reason | None, Meta(description="End only a pause with this reason.")] = None


@ROUTES.route("GET", "/lifecycle", body=Page, audit=Audit("lifecycle.status", is_polled=True))
async def list_pauses(call: Call, page: Page) -> Response:
    """Return the pause of the `cluster` or null, and one page of the paused `buckets`."""
    cluster = await call.stores.pauses.of_cluster()
    buckets = [asdict(row) for row in await call.stores.pauses.of_buckets(page.after)]
    return json_response({"cluster": cluster and asdict(cluster), "buckets": buckets})


@ROUTES.route(
    "POST",
    "/lifecycle/pause",
    body=Pause,
    audit=Audit("lifecycle.pause", arguments=("bucket", "reason"), result=("changed",)),
)
async def pause_lifecycle(call: Call, pause: Pause) -> Response:
    """Stop lifecycle rules from expiring anything. `changed` is false if they were paused."""
    return json_response({"changed": await call.stores.pauses.pause(pause.bucket, pause.reason)})


@ROUTES.route(
    "POST",
    "/lifecycle/resume",
    body=Resumption,
    audit=Audit("lifecycle.resume", arguments=("bucket", "reason"), result=("changed",)),
)
async def resume_lifecycle(call: Call, resumption: Resumption) -> Response:
    """End the pause of the cluster or of one bucket. Neither one ends the other."""
    changed = await call.stores.pauses.resume(resumption.bucket, resumption.reason)
    return json_response({"changed": changed})
