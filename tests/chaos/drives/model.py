"""What the operator knows about the drives, and where a report contradicts it."""

import shutil
from contextlib import closing

from sos.blob.store.verify import Expected, ReplicaState, check_replica
from sos.catalog.store.reader import CatalogReader
from sos.cluster.bootstrap.identity import read_identity
from sos.host.storage.disk import SystemDisk
from tests.support.checkers.status_truth import Facts, overstatements, understatements
from tests.support.cluster.objects import MIB
from tests.support.faults.drives import Condition

_STATES = {
    Condition.WORKING: {"ok"},
    Condition.FAILING: {"io_errors", "read_only"},  # A file system may react by turning read-only.
    Condition.HUNG: {"hung"},
}
_SPACE_ERROR_BYTES_MAX = 2 * MIB


class Model:
    def __init__(self):
        self.drives = {}  # By path. A pulled drive stays here until another takes its place.
        self.retired = set()  # Paths that the running command still has.

    @property
    def working(self):
        return [path for path, one in self.drives.items() if one.condition is Condition.WORKING]

    @property
    def failed(self):
        return [path for path in self.drives if path not in self.working]

    def crowded(self):
        """Describe each working drive on which deleted blobs take more than the free space."""
        _, blobs = self._newest_catalog()
        needed = {file.blob.hex() for blob in blobs for file in blob.fragments or [blob]}
        for path in self.working:
            sizes = (
                one.stat().st_size for one in path.glob("blobs/??/*") if one.name not in needed
            )
            try:
                if (garbage_bytes := sum(sizes)) > shutil.disk_usage(path).free:
                    yield f"{path} still has {garbage_bytes} bytes of deleted blobs"
            except FileNotFoundError:
                yield f"{path} is deleting blobs"

    def facts(self):
        """Verify the files of every blob. A blob that moves meanwhile causes another attempt."""
        while True:
            members, blobs = catalog = self._newest_catalog()
            found = {path: read_identity(SystemDisk(), str(path)) for path in self.working}
            paths = {one.identity.node: path for path, one in found.items() if one}
            files = {
                blob.blob.hex(): {node for node, path in paths.items() if _holds(path, blob)}
                for blob in blobs
            }
            if catalog == self._newest_catalog():
                break
        nodes = {one.node for one in members}
        return Facts(
            files={blob: holders & nodes for blob, holders in files.items()},
            schemes={blob.blob.hex(): blob.scheme for blob in blobs if blob.scheme},
            zones=dict.fromkeys(nodes, ""),
            voters={one.node for one in members if one.is_voter},
            replicas=3,
            down=nodes - set(paths),
        )

    def _newest_catalog(self):
        by_index = {}
        for file in (file for path in self.working for file in path.glob("catalog/current")):
            with closing(CatalogReader(file.parent)) as reader, reader.view() as view:
                blobs = [one for one in view.blobs(limit=100_000) if one.parent is None]
                by_index[view.applied_index] = view.members(), blobs
        return by_index[max(by_index)]

    def overstatements(self, status, facts):
        """Describe each claim that could lead an operator to lose data."""
        if status.get("tolerance"):
            yield from overstatements(status, facts)
        if self.failed and status.get("health") == "healthy":
            yield f"status says healthy, but {self.failed[0]} has failed"
        for row in status.get("drives", ()):
            if row["path"] in map(str, self.failed):
                if row["state"] == "ok":
                    yield f"status says that {row['path']} works"
                elif not (row["is_needed"] or facts.can_serve()):
                    yield f"status says that {row['path']} is not needed: {row['remedy']}"

    def differences(self, status, facts, *, is_full):
        """Describe what status must still come to say."""
        if not status.get("tolerance"):
            yield "status gives no tolerance"
            return
        if len(self.drives) > 1:
            yield from self._row_differences(status["drives"])
        if not (self.failed or is_full):
            yield from understatements(status, facts)
        elif any(status["tolerance"][key] != true for key, true in facts.tolerance().items()):
            yield f"status states {status['tolerance']}, but it is {facts.tolerance()}"
        if not self.failed:
            yield from facts.shortfalls()
        if len(facts.zones) != len(self.drives):
            yield f"{len(self.drives)} drives have the members {sorted(facts.zones)}"
        spaces = [shutil.disk_usage(path) for path in self.working]
        if status["raw_bytes"] != (raw_bytes := sum(one.total for one in spaces)):
            yield f"status counts {status['raw_bytes']} raw bytes, but there are {raw_bytes}"

    def _row_differences(self, rows):
        listed = sorted(row["path"] for row in rows)
        if listed != sorted(map(str, [*self.drives, *self.retired])):
            yield f"status lists the paths {listed}"
            return
        by_path = {row["path"]: row for row in rows}
        if len(devices := [row["device"] for row in rows if row["device"]]) > len(set(devices)):
            yield f"status gives one device for two drives: {devices}"
        for path in self.retired:
            if (state := by_path[str(path)]["state"]) != "retired":
                yield f"{path} is retired, but status says {state}"
        for path, drive in self.drives.items():
            yield from (f"{path} {text}" for text in _drive_differences(drive, by_path[str(path)]))


def _drive_differences(drive, row):
    states = _STATES[drive.condition] if drive.path else {"not_mounted"}
    if row["state"] not in states:
        yield f"is {' or '.join(sorted(states))}, but status says {row['state']} ({row['reason']})"
    # The device of a failed drive may be unknown, as after a restart.
    is_working = drive.condition is Condition.WORKING
    if row["device"] != drive.device and (row["device"] or is_working):
        yield f"is {drive.device}, but status says {row['device']!r}"
    if is_working:
        space = shutil.disk_usage(drive.path)
        for field, true in (("total_bytes", space.total), ("free_bytes", space.free)):
            if row[field] is None or abs(row[field] - true) > _SPACE_ERROR_BYTES_MAX:
                yield f"has {true} {field}, but status says {row[field]}"
    elif not (row["reason"] and row["remedy"]) or row["free_bytes"]:
        yield f"has failed, but status says {row}"


def _holds(path, blob):
    for file in blob.fragments or [blob]:
        expected = Expected(blob_id=file.blob, size_bytes=file.size_bytes, crc64=file.crc64)
        if check_replica(SystemDisk(), str(path / "blobs"), expected).state is ReplicaState.SOUND:
            return True
    return False
