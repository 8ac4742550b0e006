"""The routes that list, add, drain and remove the disks of the node that receives the request."""

from sos.admin.operations import disks as ops
from sos.admin.operations.declaration import NoArguments
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call
from sos.status.capacity_types import DiskRow


@ROUTES.serves(ops.LIST_DISKS)
async def list_disks(call: Call, _: NoArguments) -> ops.DiskList:
    """List this node's disks, with their states, space and the progress of a drain."""
    return ops.DiskList(disks=call.stores.disks.list_all())


@ROUTES.serves(ops.ADD_DISK)
async def add_disk(call: Call, disk: ops.NewDisk) -> DiskRow:
    """Store new blobs on a disk. This also cancels its drain. An unusable path gives 409."""
    return await call.stores.disks.add(
        disk.normal_path, replaces=disk.replace, takes_back=disk.take_back
    )


@ROUTES.serves(ops.DRAIN_DISK)
async def drain_disk(call: Call, disk: ops.NamedDisk) -> DiskRow:
    """Begin to move a disk's blobs to the other disks. Too little room there gives 409."""
    return await call.stores.disks.drain(disk.normal_path)


@ROUTES.serves(ops.REMOVE_DISK)
async def remove_disk(call: Call, disk: ops.NamedDisk) -> DiskRow:
    """Give up a missing or failed disk. A disk in use gives 409."""
    return await call.stores.disks.remove(disk.normal_path)


@ROUTES.serves(ops.SET_RETIRING)
async def set_retiring(call: Call, new: ops.Retiring) -> ops.Recorded:
    """Make the status warn until a drive is removed. `recorded` is always true."""
    await call.stores.replication.set_retiring(new.name, is_retiring=new.is_retiring)
    return ops.Recorded(recorded=True)
