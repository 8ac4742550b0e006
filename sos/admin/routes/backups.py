"""The routes of a backup, a restore and an import: GC holds, lifecycle pauses, bulk sessions."""

from sos.admin.bulk.frames import PROTOCOL
from sos.admin.operations import backups as ops
from sos.admin.operations.declaration import Changed, Empty, NoArguments, Page
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call


@ROUTES.serves(ops.BEGIN_HOLD)
async def begin_hold(call: Call, new: ops.NewHold) -> ops.HoldRow:
    """Hold garbage collection, and return the id `hold` and the log `index` of the hold.

    Too many holds give 409.
    """
    return await call.stores.holds.begin(new.lease_s)


@ROUTES.serves(ops.RENEW_HOLD)
async def renew_hold(call: Call, existing: ops.ExistingHold) -> Empty:
    """Start the lease of a hold again. A hold that has expired or ended gives 404."""
    await call.stores.holds.renew(bytes.fromhex(existing.hold))
    return Empty()


@ROUTES.serves(ops.NARROW_HOLD)
async def narrow_hold(call: Call, snapshot: ops.HeldSnapshot) -> Empty:
    """Limit a hold to the blobs of one snapshot. An earlier or a second snapshot gives 409."""
    await call.stores.holds.narrow(bytes.fromhex(snapshot.hold), snapshot.index)
    return Empty()


@ROUTES.serves(ops.RELEASE_HOLD)
async def release_hold(call: Call, existing: ops.ExistingHold) -> Empty:
    """End a hold without recording a backup."""
    await call.stores.holds.release(bytes.fromhex(existing.hold))
    return Empty()


@ROUTES.serves(ops.COMPLETE_BACKUP)
async def complete_backup(call: Call, backup: ops.FinishedBackup) -> Empty:
    """End a hold, and record its backup as the last successful one."""
    hold = bytes.fromhex(backup.hold)
    await call.stores.holds.complete(hold, index=backup.index, size_bytes=backup.size_bytes)
    return Empty()


@ROUTES.serves(ops.LIST_PAUSES)
async def list_pauses(call: Call, page: Page) -> ops.Pauses:
    """Return the pause of the `cluster` or null, and one page of the paused `buckets`."""
    cluster = await call.stores.pauses.of_cluster()
    buckets = await call.stores.pauses.of_buckets(page.after)
    return ops.Pauses(cluster=cluster, buckets=buckets)


@ROUTES.serves(ops.PAUSE_LIFECYCLE)
async def pause_lifecycle(call: Call, pause: ops.Pause) -> Changed:
    """Stop lifecycle rules from expiring anything. `changed` is false if they were paused."""
    return Changed(changed=await call.stores.pauses.pause(pause.bucket, pause.reason))


@ROUTES.serves(ops.RESUME_LIFECYCLE)
async def resume_lifecycle(call: Call, resumption: ops.Resumption) -> Changed:
    """End the pause of the cluster or of one bucket. Neither one ends the other."""
    changed = await call.stores.pauses.resume(resumption.bucket, resumption.reason)
    return Changed(changed=changed)


@ROUTES.serves(ops.OPEN_SESSION)
async def open_session(call: Call, _: NoArguments) -> ops.Session:
    """Return the `protocol` of the bulk channel, or switch to it if `Upgrade` names it."""
    return ops.Session(protocol=PROTOCOL)
