"""Rollbacks, forks and snapshot schedules: their records and commands. Pure.

A *task* is a rollback, a fork or a mirror's round. See docs/internals/catalog.md.
"""

from enum import Enum
from typing import Annotated, Final

from msgspec import Struct

from sos.base.features import LEVEL_TRUSTED_TIME
from sos.catalog.schema.buckets.bucket_aspects import documents_level
from sos.catalog.schema.fields import BucketName, Codec, key_text, number, refuse
from sos.catalog.schema.model import AccessKeyId, BucketSetting
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.snapshots.history import SnapshotName
from sos.shared.since import Since

TASKS_MAX: Final = 64  # The tasks that can run at once in a cluster.
TASK_KEPT_MS: Final = 86_400_000  # The outcome of a task can be read for at least this long.
# The lost keys that a task names. Each step rewrites them with its row.
LOST_NAMED_MAX: Final = 100
EVERY_MAX_S: Final = 366 * 86_400
SCHEDULE_KEEP_MAX: Final = 1000
# Starts the name of an unfinished fork. No command or request can hold a bucket name this long.
HIDDEN_PREFIX: Final = "~" * 100
TIME_MAX_MS: Final = 253_402_300_799_999  # The end of the year 9999, the last that has a date.


class TaskKind(Enum):
    """What a task does. Values are stored: never reuse one."""

    ROLLBACK = 1
    FORK = 2
    MIRROR = 3


class TaskPhase(Enum):
    """The state of a task. Only CHECKING and CANCELLING lead to REFUSED. Values are stored."""

    CHECKING = 1
    APPLYING = 2
    DONE = 3
    REFUSED = 4
    CANCELLING = 5


class TaskEffect(Enum):
    """How the protection of an object differs from that in the snapshot. Values are stored."""

    ACL_DROPPED = 1
    ACL_NOT_REVERTED = 2
    LOCK_DROPPED = 3
    LOCK_ON_OLD_VERSION = 4
    LOCK_NOT_REVERTED = 5
    DEFAULT_RETENTION = 6
    OLD_ENCRYPTION = 7
    EXPIRES_AGAIN = 8
    LOCK_ADDED = 9


class TaskOptions(Struct, frozen=True, kw_only=True):
    """What the caller of a task may do beyond reading and writing objects.

    A task without options follows the rules of level 12: it restores no lock and counts no effect.
    """

    pauses_lifecycle: bool = False
    keeps_encryption: bool = False  # Accepts objects that the encryption settings now refuse.


class LostObject(Struct, frozen=True, kw_only=True):
    """A key whose object in the snapshot has lost its data."""

    key: str
    # True if the rollback keeps the key's present, readable object. Otherwise the key is unreadable
    # after the rollback.
    is_kept: bool


class BucketTask(Struct, frozen=True, kw_only=True):
    """A running or finished task, with all that the next step needs."""

    task_id: int  # ``Position.number`` of the command that started it.
    kind: TaskKind
    phase: TaskPhase
    bucket: str
    bucket_id: int
    target: str  # The bucket that is written. For a rollback, this is ``bucket``.
    snapshot: str  # "" for a fork of the current state.
    number: int  # The position of the state that is restored, or the id of a round.
    signer: AccessKeyId
    started_ms: int
    updated_ms: int
    undo_snapshot: str = ""
    temporary_snapshot: str = ""  # Holds the state for a round, or for a fork without a snapshot.
    prefix: str = ""
    cursor: bytes = b""  # Where the current phase continues.
    total: int = 0  # The keys to change. It grows during CHECKING, and is an estimate for a fork.
    restored: int = 0
    deleted: int = 0
    # What the remaining steps add to the target's counters, and remove from them.
    adds_bytes: int = 0
    frees_bytes: int = 0
    adds_objects: int = 0
    frees_objects: int = 0
    refusal: Rejection | None = None
    refused_key: str = ""
    options: TaskOptions | None = None
    effects: tuple[tuple[TaskEffect, int], ...] = ()  # The number of keys with each effect.
    cancelled_at: int = 0  # A ``Position.number``.
    # From level 21 on, a rollback counts its lost objects, and names the first ``LOST_NAMED_MAX``.
    lost_count: Annotated[int, Since(LEVEL_TRUSTED_TIME)] = 0
    lost_objects: Annotated[tuple[LostObject, ...], Since(LEVEL_TRUSTED_TIME)] = ()

    @property
    def is_running(self) -> bool:
        return self.phase not in (TaskPhase.DONE, TaskPhase.REFUSED)

    @property
    def net_bytes(self) -> int:
        return self.adds_bytes - self.frees_bytes

    @property
    def net_objects(self) -> int:
        return self.adds_objects - self.frees_objects


class SnapshotSchedule(Struct, frozen=True, kw_only=True):
    """Takes a snapshot at each multiple of ``every_s``, and keeps the newest ``keep`` of them."""

    bucket: str
    every_s: int
    keep: int
    due_ms: int
    has_surplus: bool = False  # Whether more than ``keep`` of its snapshots may exist.


def _prefix(item: object) -> str:
    return "" if item == "" else key_text(item)


def _at_most(limit: int) -> Codec:
    def decode(item: object) -> int:
        if (amount := number(item)) > limit:
            raise refuse("schedule")
        return amount

    return Codec(decode)


class StartRollback(Struct, frozen=True, kw_only=True):
    """Take ``undo_snapshot``, and start to return the keys under ``prefix`` to ``snapshot``."""

    access_key: AccessKeyId
    bucket: BucketName
    snapshot: SnapshotName
    undo_snapshot: SnapshotName
    now_ms: int
    prefix: Annotated[str, Codec(_prefix)] = ""
    access_epoch: int = 0
    options: TaskOptions | None = None


class StartFork(Struct, frozen=True, kw_only=True):
    """Start to fill the new bucket ``target`` from a snapshot, or from the current state."""

    access_key: AccessKeyId
    bucket: BucketName
    target: BucketName
    now_ms: int
    snapshot: SnapshotName | None = None
    settings: tuple[tuple[BucketSetting, bytes], ...] = ()  # As in ``CreateBucket``.
    access_epoch: int = 0
    options: TaskOptions | None = None

    def content_level(self) -> int:
        return documents_level(self.settings)


class CancelTask(Struct, frozen=True, kw_only=True):
    """Make the next steps of a rollback or fork of ``bucket`` revert what it has written."""

    access_key: AccessKeyId
    bucket: BucketName
    task_id: int
    access_epoch: int = 0
    is_operator: bool = False  # The operator needs no key, and no access setting applies.


class AdvanceTask(Struct, frozen=True, kw_only=True):
    """Take the next step of the task that writes ``target``. Any node may propose this."""

    target: BucketName
    now_ms: int


class SetSnapshotSchedule(Struct, frozen=True, kw_only=True):
    """Set the bucket's schedule. A 0 in either amount removes it, and keeps its snapshots."""

    access_key: AccessKeyId
    bucket: BucketName
    every_s: Annotated[int, _at_most(EVERY_MAX_S)]
    keep: Annotated[int, _at_most(SCHEDULE_KEEP_MAX)]
    now_ms: Annotated[int, _at_most(TIME_MAX_MS)]
    access_epoch: int = 0


class RunSchedule(Struct, frozen=True, kw_only=True):
    """Delete surplus snapshots of the schedule, or else take the one that is due."""

    bucket: BucketName
    now_ms: Annotated[int, _at_most(TIME_MAX_MS)]


TaskCommand = (
    StartRollback | StartFork | CancelTask | AdvanceTask | SetSnapshotSchedule | RunSchedule
)
