"""How `sos status` and `sos disk list` show a store on several drives."""

from collections.abc import Sequence

import msgspec

from sos.admin.messages import JsonObject
from sos.base.reporting.log_text import printable
from sos.base.text.times import format_time
from sos.base.text.units import format_bytes
from sos.cli.layout import Table
from sos.status.capacity_types import BlobDisk
from sos.status.drive_types import DriveState, DriveStatus


def drive_table(drives: Sequence[DriveStatus]) -> Table:
    table = Table("drive", "device", "state", "size", "free", "")
    for drive in drives:
        state = drive.state.replace("io_", "I/O ").replace("_only", "-only").replace("_", " ")
        if drive.is_catching_up:
            state = "catching up"
        sizes = (drive.total_bytes, drive.free_bytes)
        cells = (
            drive.path,
            drive.device or "-",
            state.upper() if drive.has_failed else state,
            *("-" if size is None else format_bytes(size) for size in sizes),
            drive.reason or last_check(drive),
        )
        color = "red" if drive.has_failed else "" if drive.is_settled else "yellow"
        table.add_row(*map(printable, cells), color=color)
    return table


def last_check(disk: DriveStatus | BlobDisk) -> str:
    """Say how old the state of an idle disk can be, unless SOS reads the device all the time."""
    if disk.is_unchecked:
        return "not checked"
    return "" if disk.checked_at_ms is None else f"last checked {format_time(disk.checked_at_ms)}"


def disk_row(drive: DriveStatus) -> JsonObject:
    """Return a drive with the fields, types and states that scripts know from a blob disk."""
    states: dict[str, str] = {DriveState.RETIRING: "draining", DriveState.RETIRED: "removed"}
    total_bytes = drive.total_bytes or 0
    free_bytes = drive.free_bytes or 0
    return msgspec.structs.asdict(drive) | {
        "path": f"{drive.inner_store or drive.path}/blobs",
        "drive_path": drive.path,
        "state": states.get(drive.state, "failed" if drive.has_failed else "active"),
        "drive_state": drive.state,
        "total_bytes": total_bytes,
        "used_bytes": total_bytes - free_bytes,
        "free_bytes": free_bytes,
        "drain": None,
    }
