"""The state of a rollback or a fork."""

from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any, Literal


@dataclass(frozen=True, slots=True, kw_only=True)
class LostObject:
    """A key whose data in the snapshot is lost."""

    key: str
    is_kept: bool  # The rollback has left the key's readable object. Otherwise it is unreadable.


@dataclass(frozen=True, slots=True, kw_only=True)
class ProtectionDifference:
    """One way in which the result of a task is protected differently from its snapshot."""

    bucket: str
    aspect: str  # Such as "policy" or "object_locks".
    consequence: Literal["more_open", "more_deletable", "stricter", "other"]
    message: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Task:
    """The progress of a rollback or a fork, counted in keys."""

    kind: Literal["rollback", "fork"]
    state: Literal["checking", "applying", "cancelling", "done"]
    target: str  # The bucket that the task writes to.
    undo_snapshot: str | None  # The state before a rollback.
    total: int
    restored: int
    deleted: int
    id: str = ""
    protection_differences: tuple[ProtectionDifference, ...] = ()  # Known once the task is done.
    lost_count: int = 0
    lost_objects: tuple[LostObject, ...] = ()  # Known once the task is done.


def parse_task(row: Mapping[str, Any]) -> Task:
    differences = tuple(
        ProtectionDifference(
            **{field.name: item[field.name] for field in fields(ProtectionDifference)}
        )
        for item in row["protection_differences"]
    )
    lost_objects = tuple(
        LostObject(key=item["key"], is_kept=item["is_kept"]) for item in row["lost_objects"]
    )
    row = {**row, "protection_differences": differences, "lost_objects": lost_objects}
    return Task(**{field.name: row[field.name] for field in fields(Task)})
