"""The routes that list, add, drain and remove the disks of the node that receives the request."""

from __future__ import annotations

import os
from dataclasses import asdict
from typing import Annotated

from msgspec import Meta, Struct

from sos.admin.audit import Audit
from sos.admin.authentication import AuthPolicy, Barrier
from sos.admin.messages import Response, json_response
from sos.admin.routes.table import ROUTES, NoArguments
from sos.admin.routing import Call
from sos.base.admin_actions import Admin

# The list helps to diagnose a cluster that has no leader.
_LOCAL = AuthPolicy(barrier=Barrier.BEST_EFFORT)


class NamedDisk(Struct, frozen=True, forbid_unknown_fields=True):
    path: Annotated[
        str, Meta(max_length=1024, description="The absolute path of a directory on the node.")
    ]

    def __post_init__(self) -> None:
        if not self.path.startswith("/") or not self.path.isprintable():
            raise ValueError("path must be absolute, and have no control characters")

    @property
    def normal_path(self) -> str:
        return os.path.normpath(self.path)


class NewDisk(NamedDisk, frozen=True, forbid_unknown_fields=True):
    replace: Annotated[
        bool, Meta(description="Use a new disk in place of the lost disk that had this path.")
    ] = False
    take_back: Annotated[
        bool, Meta(description="Use a disk that another data directory has taken over.")
    ] = False


@ROUTES.route(
    "GET",
    "/disks",
    body=NoArguments,
    needs=Admin.CLUSTER,
    audit=Audit("disk.list", is_polled=True),
    auth=_LOCAL,
)
async def list_disks(call: Call, _: NoArguments) -> Response:
    """List this node's disks, with their states, space and the progress of a drain."""
    return json_response({"disks": [asdict(row) for row in call.stores.disks.list_all()]})


@ROUTES.route(
    "POST",
    "/disks/add",
    body=NewDisk,
    audit=Audit("disk.add", arguments=("path", "replace", "take_back")),
)
async def add_disk(call: Call, disk: NewDisk) -> Response:
    """Store new blobs on a disk. This also cancels its drain. An unusable path gives 409."""
    row = await call.stores.disks.add(
        disk.normal_path, replaces=disk.replace, takes_back=disk.take_back
    )
    return json_response(asdict(row))


@ROUTES.route(
    "POST", "/disks/drain", body=NamedDisk, audit=Audit("disk.drain", arguments=("path",))
)
async def drain_disk(call: Call, disk: NamedDisk) -> Response:
    """Begin to move a disk's blobs to the other disks. Too little room there gives 409."""
    return json_response(asdict(await call.stores.disks.drain(disk.normal_path)))


@ROUTES.route(
    "POST", "/disks/remove", body=NamedDisk, audit=Audit("disk.remove", arguments=("path",))
)
async def remove_disk(call: Call, disk: NamedDisk) -> Response:
    """Give up a missing or failed disk. A disk in use gives 409."""
    return json_response(asdict(await call.stores.disks.remove(disk.normal_path)))


class Retiring(Struct, frozen=True, forbid_unknown_fields=True):
    name: Annotated[str, Meta(max_length=32, description="The drive's member name.")]
    is_retiring: Annotated[bool, Meta(description="False cancels the record.")]


@ROUTES.route(
    "POST",
    "/disks/retiring",
    body=Retiring,
    audit=Audit("disk.retiring", arguments=("name", "is_retiring")),
)
async def set_retiring(call: Call, new: Retiring) -> Response:
    """Make the status warn until a drive is removed. `recorded` is false below feature level 16."""
    recorded = await call.stores.replication.set_retiring(new.name, is_retiring=new.is_retiring)
    return json_response({"recorded": recorded})
