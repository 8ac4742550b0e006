"""The snapshots, history, rollbacks and forks of one bucket."""

import builtins
import math
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Any, Final, Literal

from botocore.exceptions import ClientError

from sos.client._errors import RollbackIncomplete, TaskRefused
from sos.client._tasks import LostObject, Task, parse_task
from sos.client._transport import Request, Transport

type _Json = Mapping[str, Any]

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_POLL_S: Final = 0.1
_RECONNECT_S: Final = 300.0
_ROUTES: Final = {
    "CancelBucketTask": ("POST", "sos-cancel"),
    "CreateSnapshot": ("PUT", "sos-snapshots"),
    "DeleteSnapshot": ("DELETE", "sos-snapshots"),
    "DiffSnapshots": ("GET", "sos-diff"),
    "ForkBucket": ("POST", "sos-fork"),
    "GetBucketTask": ("GET", "sos-task"),
    "ListSnapshots": ("GET", "sos-snapshots"),
    "PutBucketHistory": ("PUT", "sos-history"),
    "PutSnapshotSchedule": ("PUT", "sos-schedule"),
    "RollbackBucket": ("POST", "sos-rollback"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """An immutable state of a bucket's current objects."""

    name: str
    alias: str  # The bucket name under which S3 calls read the snapshot.
    time: datetime  # When the bucket had this state.
    creator: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Difference:
    """A key whose content, metadata or tags differ between two states."""

    key: str
    change: Literal["added", "changed", "deleted"]
    size: int  # The size in the second state, or that of the deleted object.
    is_lost: bool = False  # The data of the first state's object is known to be lost.
    is_kept: bool = False  # A rollback would therefore keep the second state's object.


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryStatus:
    """What a bucket keeps of its past. A setting that is off is None."""

    retained_bytes: int
    keep_s: int | None
    since: datetime | None  # The oldest time that ``Snapshots.create`` accepts.
    schedule_every_s: int | None
    schedule_keep: int | None
    tasks: tuple[Task, ...]  # The running rollbacks and forks.


type _Progress = Callable[[Task], object] | None


class Snapshots:
    """The past of one bucket, from ``Client.snapshots``. Methods raise botocore's exceptions."""

    def __init__(self, transport: Transport, bucket: str) -> None:
        self._transport = transport
        self._bucket = bucket

    def create(self, name: str, *, at: datetime | timedelta | None = None) -> Snapshot:
        """Keep the present state, or that of the time or age ``at`` within the bucket's history.

        Raises: TypeError for a datetime without a time zone.
        """
        arguments: dict[str, object] = {"name": name}
        if isinstance(at, timedelta):
            arguments["ago-s"] = math.ceil(at.total_seconds())
        elif isinstance(at, datetime) and at.tzinfo:
            arguments["at-ms"] = (at - _EPOCH) // _MILLISECOND
        elif at is not None:
            raise TypeError(f"at must be a timedelta or a datetime with a time zone, not {at!r}")
        return _parse_snapshot(self._send_write("CreateSnapshot", arguments))

    def list(self, *, key: str | None = None) -> builtins.list[Snapshot]:
        """Return all snapshots, or those that hold ``key``, oldest first."""
        return [*map(_parse_snapshot, self._rows("ListSnapshots", {"key": key}, "snapshots"))]

    def delete(self, name: str) -> None:
        """Delete a snapshot. Objects that only this snapshot holds are lost."""
        self._send_write("DeleteSnapshot", {"name": name})

    def diff(self, old: str, new: str | None = None, *, prefix: str = "") -> Iterator[Difference]:
        """Yield the differences from the snapshot ``old`` to ``new`` or the present, unsorted."""
        arguments = {"from": old, "to": new, "prefix": prefix}
        for row in self._rows("DiffSnapshots", arguments, "changes"):
            yield Difference(
                key=row["key"],
                change=row["change"],
                size=row["size"],
                is_lost=row.get("is_lost", False),
                is_kept=row.get("is_kept", False),
            )

    def rollback(
        self,
        name: str,
        *,
        prefix: str = "",
        keep_encryption: bool = False,
        progress: _Progress = None,
    ) -> Task:
        """Restore the keys under ``prefix`` from a snapshot, and wait until that is done.

        ``keep_encryption`` accepts objects that are older than the default encryption.

        Raises: TaskRefused, RollbackIncomplete.
        """
        keeps = "true" if keep_encryption else None
        arguments = {"snapshot": name, "prefix": prefix, "keep-encryption": keeps}
        task = self._run_task("RollbackBucket", arguments, progress)
        if not task.lost_count:
            return task
        found = {lost.key: lost for lost in task.lost_objects}
        if len(found) < task.lost_count:  # A task names only its first lost objects.
            for difference in self.diff(name, task.undo_snapshot, prefix=prefix):
                if difference.is_lost:
                    lost = LostObject(key=difference.key, is_kept=difference.is_kept)
                    found.setdefault(lost.key, lost)
        task = replace(task, lost_objects=tuple(found[key] for key in sorted(found)))
        message = f"The data of {task.lost_count:,} object(s) in the snapshot is lost."
        error = {"Code": "RollbackIncomplete", "Message": message}
        raise RollbackIncomplete({"Error": error, "Task": task}, "RollbackBucket")

    def fork(
        self,
        new: str,
        *,
        snapshot: str | None = None,
        keep_encryption: bool = False,
        allow_denied_readers: bool = False,
        progress: _Progress = None,
    ) -> Task:
        """Create the bucket ``new`` from a snapshot or the present. Raises: TaskRefused."""
        arguments = {
            "target": new,
            "snapshot": snapshot,
            "keep-encryption": "true" if keep_encryption else None,
            "allow-denied-readers": "true" if allow_denied_readers else None,
        }
        return self._run_task("ForkBucket", arguments, progress)

    def cancel(self, task_id: str) -> None:
        """Cancel a running rollback or fork, and wait until nothing is left of it."""
        with suppress(TaskRefused):  # A cancelled task ends as refused.
            self._run_task("CancelBucketTask", {"id": task_id}, None)

    def set_history(self, *, keep_s: int) -> None:
        """Keep every state for ``keep_s``. 0 discards the states that no snapshot holds."""
        self._send_write("PutBucketHistory", {"keep-s": keep_s})

    def set_schedule(self, *, every_s: int, keep: int | None = None) -> None:
        """Take regular snapshots, and keep the newest ``keep``. An interval of 0 ends that."""
        self._send_write("PutSnapshotSchedule", {"every-s": every_s, "keep": keep})

    def status(self) -> HistoryStatus:
        """Return the settings, the retained bytes and the running tasks."""
        return self._transport.send(self._request("ListSnapshots", {"limit": 1}), _parse_status)

    def _rows(self, operation: str, arguments: _Json, field: str) -> Iterator[_Json]:
        while True:
            page: _Json = self._transport.send(self._request(operation, arguments), dict)
            yield from page[field]
            if page["next"] is None:
                return
            arguments = {**arguments, "after": page["next"]}

    def _send_write(self, operation: str, arguments: _Json) -> _Json:
        """Check with a read that the endpoint has snapshots, and then send a write.

        A store that ignores the query would run a PUT as CreateBucket and a DELETE as DeleteBucket.
        With such a store, the read raises UnexpectedResponse first.
        """
        try:
            self.status()
        except ClientError as error:
            # A key may create snapshots without reading them.
            if error.response["Error"]["Code"] != "AccessDenied":
                raise
        return self._transport.send(self._request(operation, arguments), dict)

    def _run_task(self, operation: str, arguments: _Json, progress: _Progress) -> Task:
        row = self._send_write(operation, arguments)
        poll = self._request("GetBucketTask", {"id": row["id"]})
        while not row["error"]:
            task = parse_task(row)
            if progress is not None:
                progress(task)
            if task.state == "done":
                return task
            time.sleep(_POLL_S)
            row = self._transport.send_with_retries(poll, dict, _RECONNECT_S)
        error = {name.title(): value for name, value in row["error"].items()}
        raise TaskRefused({"Error": error}, operation)

    def _request(self, operation: str, arguments: _Json) -> Request:
        method, resource = _ROUTES[operation]
        given = {name: str(value) for name, value in arguments.items() if value is not None}
        query = {resource: "", **given}
        return Request(name=operation, method=method, bucket=self._bucket, query=query)


def _parse_snapshot(row: _Json) -> Snapshot:
    moment = _EPOCH + row["time_ms"] * _MILLISECOND
    return Snapshot(name=row["name"], alias=row["alias"], time=moment, creator=row["creator"])


def _parse_status(document: _Json) -> HistoryStatus:
    window = document["history"] or {}
    schedule = document["schedule"] or {}
    return HistoryStatus(
        retained_bytes=document["retained_bytes"],
        keep_s=window.get("keep_s"),
        since=_EPOCH + window["since_ms"] * _MILLISECOND if window else None,
        schedule_every_s=schedule.get("every_s"),
        schedule_keep=schedule.get("keep"),
        tasks=tuple(map(parse_task, document["tasks"])),
    )
