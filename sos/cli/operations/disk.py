"""`sos disk`: lists, adds, drains and removes the blob disks of one node."""

import time
from typing import Final

import click

from sos.admin.client import decode
from sos.admin.messages import JsonObject
from sos.admin.operations.declaration import NoArguments
from sos.admin.operations.disks import (
    ADD_DISK,
    DRAIN_DISK,
    LIST_DISKS,
    REMOVE_DISK,
    NamedDisk,
    NewDisk,
)
from sos.base.text.durations import approximate_duration
from sos.base.text.units import format_bytes
from sos.cli.credentials import data_option
from sos.cli.layout import print_parts
from sos.cli.live_display import LiveLine
from sos.cli.operations.drive_table import disk_row, drive_table
from sos.cli.operations.retire import retire
from sos.cli.operations.status import fetch
from sos.cli.options import TRIMMED, CommandFailed, fail
from sos.cli.replies import ask, print_reply
from sos.cli.target.flags import admin_option
from sos.cli.text import columns
from sos.cli.verbs import Verbs
from sos.net.address import Address
from sos.status.capacity_types import DiskRow
from sos.status.status_types import parse_status

_POLL_S: Final = 0.5
_json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")
_path_argument = click.argument("path", type=TRIMMED)


@click.group(cls=Verbs)
def disk() -> None:
    """List, add, drain and remove the disks of a node.

    Each command acts on the node that --admin names. PATH is an absolute path on that node.
    """


disk.add_command(retire)


@disk.command("list")
@admin_option
@data_option
@_json_option
def list_disks(admin: Address, data: str | None, as_json: bool) -> None:
    """Show each disk of the node, or each drive of the store, with its state and space."""
    drives = parse_status(fetch(admin)).drives
    if drives and not as_json:
        print_parts(drive_table(drives))
        return
    rows = [disk_row(drive) for drive in drives] or _list(admin, data)
    heads = ("path", "state", "size", "used", "free", "")
    table = columns([heads, *map(_cells, decode(rows, list[DiskRow]))])
    print_reply(rows, as_json, *map(str.rstrip, table))


@disk.command()
@admin_option
@data_option
@_json_option
@click.option("--replace", is_flag=True, help="Use a new disk in place of the lost one at PATH.")
@click.option(
    "--take-back",
    is_flag=True,
    help="Use a disk that another data directory of this node has taken over. The blobs that only "
    "that directory knows are deleted.",
)
@_path_argument
def add(
    admin: Address, data: str | None, as_json: bool, replace: bool, take_back: bool, path: str
) -> None:
    """Store new blobs in the directory PATH too.

    The node remembers the disk, so it needs no --blob-dir. This command also cancels a drain,
    tries a failed disk again, and follows disks that were mounted in each other's places.
    """
    body = NewDisk(path, replace=replace, take_back=take_back)
    row, document = ask(admin, data, ADD_DISK, body)
    if row.state != "active":
        fail(f"{row.path} is {row.state}: {row.reason}")
    print_reply(document, as_json, f"{row.path} takes blobs: {format_bytes(row.free_bytes)} free")


@disk.command()
@admin_option
@data_option
@_json_option
@click.option("--no-wait", is_flag=True, help="Return once the drain has begun.")
@_path_argument
def drain(admin: Address, data: str | None, as_json: bool, no_wait: bool, path: str) -> None:
    """Move all blobs from PATH to the node's other disks.

    The drain continues after Ctrl-C and after a restart of the node. `sos disk add PATH` cancels
    it.

    A corrupt replica that cannot be repaired blocks the drain until you run `sos disk remove PATH`.
    """
    row, document = ask(admin, data, DRAIN_DISK, NamedDisk(path))
    path = row.path
    if no_wait:
        print_reply(document, as_json, f"{path} is {row.state}: `sos disk list` shows the progress")
        return
    try:
        with LiveLine() as line:
            while row.state == "draining":
                line.show(_progress(row))
                time.sleep(_POLL_S)
                listed = {decode(listing, DiskRow).path: listing for listing in _list(admin, data)}
                document = listed.get(path, document)
                row = decode(document, DiskRow)
    except KeyboardInterrupt:
        raise CommandFailed("the drain continues: `sos disk list` shows it", 130) from None
    if row.state == "standby":
        print_reply(document, as_json, f"{path} is drained")
    elif row.state == "drained":
        print_reply(
            document, as_json, f"{path} is drained: take it out of --blob-dir, and unmount it"
        )
    else:
        fail(f"the drain stopped, because {path} is now {row.state}: see `sos disk list`")


@disk.command()
@admin_option
@data_option
@_json_option
@_path_argument
def remove(admin: Address, data: str | None, as_json: bool, path: str) -> None:
    """Give up the missing or failed disk PATH. Its files are left as they are."""
    row, document = ask(admin, data, REMOVE_DISK, NamedDisk(path))
    print_reply(document, as_json, f"{row.path} is removed: take it out of --blob-dir")


def _list(admin: Address, data: str | None) -> list[JsonObject]:
    return list(ask(admin, data, LIST_DISKS, NoArguments()).document["disks"])


def _cells(row: DiskRow) -> tuple[str, ...]:
    sizes = map(format_bytes, (row.total_bytes, row.used_bytes, row.free_bytes))
    return row.path, row.state, *sizes, _progress(row) if row.state == "draining" else row.reason


def _progress(row: DiskRow) -> str:
    drain = row.drain
    if drain is None:
        return "starting"
    text = (
        f"moved {drain.blobs_done:,} of {drain.blobs_total:,} blobs, "
        f"{format_bytes(drain.bytes_done)} of {format_bytes(drain.bytes_total)}"
    )
    if drain.waiting_for:
        return f"{text}; waiting: {drain.waiting_for}"
    return text if drain.eta_s is None else f"{text}, {approximate_duration(drain.eta_s)} left"
