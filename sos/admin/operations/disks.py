"""Operations that list, add, drain and remove the disks of the node that receives the request."""

import os
from typing import Annotated

from msgspec import Meta, Struct

from sos.admin.operations.codes import Code
from sos.admin.operations.declaration import Audit, AuthPolicy, Barrier, NoArguments, Operation
from sos.base.names.admin_actions import Admin
from sos.status.capacity_types import DiskRow

# The list helps to diagnose a cluster that has no leader.
_LOCAL = AuthPolicy(barrier=Barrier.BEST_EFFORT)


class NamedDisk(Struct, frozen=True, forbid_unknown_fields=True):
    path: Annotated[
        str, Meta(max_length=1024, description="The absolute path of a directory on the node.")
    ]

    def check(self) -> None:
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


class Retiring(Struct, frozen=True, forbid_unknown_fields=True):
    name: Annotated[str, Meta(max_length=32, description="The drive's member name.")]
    is_retiring: Annotated[bool, Meta(description="False cancels the record.")]


class DiskList(Struct, frozen=True):
    disks: list[DiskRow]


class Recorded(Struct, frozen=True):
    recorded: bool


LIST_DISKS = Operation(
    "GET",
    "/disks",
    body=NoArguments,
    reply=DiskList,
    needs=Admin.CLUSTER,
    audit=Audit("disk.list", is_polled=True),
    auth=_LOCAL,
)
ADD_DISK = Operation(
    "POST",
    "/disks/add",
    body=NewDisk,
    reply=DiskRow,
    errors=(Code.CONFLICT,),
    audit=Audit("disk.add", arguments=("path", "replace", "take_back")),
    always_sends=("replace",),
)
DRAIN_DISK = Operation(
    "POST",
    "/disks/drain",
    body=NamedDisk,
    reply=DiskRow,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    audit=Audit("disk.drain", arguments=("path",)),
)
REMOVE_DISK = Operation(
    "POST",
    "/disks/remove",
    body=NamedDisk,
    reply=DiskRow,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    audit=Audit("disk.remove", arguments=("path",)),
)
SET_RETIRING = Operation(
    "POST",
    "/disks/retiring",
    body=Retiring,
    reply=Recorded,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    audit=Audit("disk.retiring", arguments=("name", "is_retiring")),
)
