"""The routes with which a backup holds garbage collection."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated

from msgspec import Meta, Struct

from sos.admin.audit import Audit
from sos.admin.messages import HOLD_LEASE_S, Response, json_response
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call

_HoldId = Annotated[str, Meta(pattern=r"\A[0-9a-f]{32}\Z", description="The id of the hold.")]
_Number = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]


class NewHold(Struct, frozen=True, forbid_unknown_fields=True):
    lease_s: Annotated[
        int, Meta(ge=1, le=3600, description="How long the hold lasts without a renewal.")
    ] = HOLD_LEASE_S


class ExistingHold(Struct, frozen=True, forbid_unknown_fields=True):
    hold: _HoldId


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
