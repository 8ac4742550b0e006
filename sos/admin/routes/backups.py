"""The routes of a backup, a restore and an import: GC holds, lifecycle pauses, bulk sessions."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated, Literal

from msgspec import Meta, Struct

from sos.admin.audit import Audit
from sos.admin.bulk.frames import PROTOCOL, SESSION_PATH
from sos.admin.messages import HOLD_LEASE_S, Response, json_response
from sos.admin.routes.table import ROUTES, NoArguments, Page
from sos.admin.routing import Call
from sos.base.admin_actions import Admin
from sos.base.validation import text_form

_HoldId = Annotated[
    str, text_form("[0-9a-f]{32}", "32 hexadecimal digits", description="The id of the hold.")
]
_Number = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
_Bucket = Annotated[
    Annotated[str, Meta(min_length=1, max_length=63)] | None,
    Meta(description="The name of the bucket, or null for the whole cluster."),
]
_Reason = Literal["operator", "restore", "import"]


class NewHold(Struct, frozen=True, forbid_unknown_fields=True):
    lease_s: Annotated[
        int, Meta(ge=1, le=3600, description="How long the hold lasts without a renewal.")
    ] = HOLD_LEASE_S


class ExistingHold(Struct, frozen=True, forbid_unknown_fields=True):
    hold: _HoldId


class HeldSnapshot(Struct, frozen=True, forbid_unknown_fields=True):
    hold: _HoldId
    index: Annotated[_Number, Meta(description="The log index of the snapshot.")]


class FinishedBackup(Struct, frozen=True, forbid_unknown_fields=True):
    hold: _HoldId
    index: Annotated[_Number, Meta(description="The log index of the backup.")]
    size_bytes: Annotated[_Number, Meta(description="The size of the data in the backup.")]


@ROUTES.route(
    "POST", "/backup/begin", body=NewHold, audit=Audit("backup.begin", result=("hold", "index"))
)
async def begin_hold(call: Call, new: NewHold) -> Response:
    """Hold garbage collection, and return the id `hold` and the log `index` of the hold.

    A member of an older release gives 409, as do too many holds.
    """
    return json_response(asdict(await call.stores.holds.begin(new.lease_s)))


@ROUTES.route(
    "POST",
    "/backup/renew",
    body=ExistingHold,
    audit=Audit("backup.renew", arguments=("hold",), is_polled=True),
)
async def renew_hold(call: Call, existing: ExistingHold) -> Response:
    """Start the lease of a hold again. A hold that has expired or ended gives 404."""
    await call.stores.holds.renew(bytes.fromhex(existing.hold))
    return json_response({})


@ROUTES.route(
    "POST",
    "/backup/narrow",
    body=HeldSnapshot,
    audit=Audit("backup.narrow", arguments=HeldSnapshot.__struct_fields__),
)
async def narrow_hold(call: Call, snapshot: HeldSnapshot) -> Response:
    """Limit a hold to the blobs of one snapshot. An earlier or a second snapshot gives 409."""
    await call.stores.holds.narrow(bytes.fromhex(snapshot.hold), snapshot.index)
    return json_response({})


@ROUTES.route(
    "POST", "/backup/abort", body=ExistingHold, audit=Audit("backup.abort", arguments=("hold",))
)
async def release_hold(call: Call, existing: ExistingHold) -> Response:
    """End a hold without recording a backup."""
    await call.stores.holds.release(bytes.fromhex(existing.hold))
    return json_response({})


@ROUTES.route(
    "POST",
    "/backup/end",
    body=FinishedBackup,
    audit=Audit("backup.end", arguments=FinishedBackup.__struct_fields__),
)
async def complete_backup(call: Call, backup: FinishedBackup) -> Response:
    """End a hold, and record its backup as the last successful one."""
    hold = bytes.fromhex(backup.hold)
    await call.stores.holds.complete(hold, index=backup.index, size_bytes=backup.size_bytes)
    return json_response({})


class Pause(Struct, frozen=True, forbid_unknown_fields=True):
    bucket: _Bucket = None
    reason: Annotated[_Reason, Meta(description="What pauses the rules.")] = "operator"


class Resumption(Struct, frozen=True, forbid_unknown_fields=True):
    bucket: _Bucket = None
    reason: Annotated[_Reason | None, Meta(description="End only a pause with this reason.")] = None


@ROUTES.route(
    "GET",
    "/lifecycle",
    body=Page,
    needs=Admin.BUCKETS,
    audit=Audit("lifecycle.status", is_polled=True),
)
async def list_pauses(call: Call, page: Page) -> Response:
    """Return the pause of the `cluster` or null, and one page of the paused `buckets`."""
    cluster = await call.stores.pauses.of_cluster()
    buckets = [asdict(row) for row in await call.stores.pauses.of_buckets(page.after)]
    return json_response({"cluster": cluster and asdict(cluster), "buckets": buckets})


@ROUTES.route(
    "POST",
    "/lifecycle/pause",
    body=Pause,
    needs=Admin.BUCKETS,
    audit=Audit("lifecycle.pause", arguments=("bucket", "reason"), result=("changed",)),
)
async def pause_lifecycle(call: Call, pause: Pause) -> Response:
    """Stop lifecycle rules from expiring anything. `changed` is false if they were paused."""
    return json_response({"changed": await call.stores.pauses.pause(pause.bucket, pause.reason)})


@ROUTES.route(
    "POST",
    "/lifecycle/resume",
    body=Resumption,
    needs=Admin.BUCKETS,
    audit=Audit("lifecycle.resume", arguments=("bucket", "reason"), result=("changed",)),
)
async def resume_lifecycle(call: Call, resumption: Resumption) -> Response:
    """End the pause of the cluster or of one bucket. Neither one ends the other."""
    changed = await call.stores.pauses.resume(resumption.bucket, resumption.reason)
    return json_response({"changed": changed})


@ROUTES.route("POST", SESSION_PATH, body=NoArguments, audit=Audit("bulk.session"))
async def open_session(call: Call, _: NoArguments) -> Response:
    """Return the `protocol` of the bulk channel, or switch to it if `Upgrade` names it."""
    return json_response({"protocol": PROTOCOL})
