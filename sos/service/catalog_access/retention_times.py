"""Keeps a clock that is far ahead from starting retentions, and explains refusals by the time.

A retention cannot be shortened afterwards. Its date does not show whether the clock was wrong, and
a client on the same machine computes its own dates from that clock too.
"""

from sos.catalog.rules import decide
from sos.catalog.rules.objects.versions import default_retention
from sos.catalog.rules.trusted_time import assuming
from sos.catalog.schema import commands
from sos.catalog.schema.model import BucketRecord
from sos.catalog.schema.results import DeletedMany, Rejection, Result
from sos.catalog.schema.snapshots.bucket_tasks import StartRollback
from sos.catalog.schema.tables import TRUSTED_TIME
from sos.catalog.schema.transaction import Transact
from sos.catalog.store.reading.views import View


def retention_start_ms(command: commands.Command) -> int:
    """Return the date of a command that can start a retention, and 0 for any other."""
    match command:
        case commands.PutObject() | commands.CopyObject() | commands.CompleteUpload() | Transact():
            return command.modified_ms
        case commands.CreateUpload():
            return command.initiated_ms
        case commands.PutObjectLock(mode=None):
            return 0
        case commands.PutObjectLock() | StartRollback():
            return command.now_ms
    return 0


def starts_retention(command: commands.Command, view: View, bucket: BucketRecord) -> bool:
    """Return whether a command that can start a retention does so in ``bucket``."""
    lock = (
        command if isinstance(command, commands.PutObjectLock) else getattr(command, "lock", None)
    )
    return (lock is not None and lock.mode is not None) or bool(default_retention(view, bucket))


def has_lock_refusal(result: Result) -> bool:
    if isinstance(result, DeletedMany):
        return Rejection.OBJECT_LOCKED in result.outcomes
    return result is Rejection.OBJECT_LOCKED or result is Rejection.RETENTION_IN_THE_PAST


def explained(command: commands.Command, result: Result, view: View) -> Result:
    """Replace each lock refusal in ``result`` that the trusted time has caused."""
    if (time := view.get(TRUSTED_TIME, None)) is None or not (time.jumps or time.wrong_dates):
        return result
    if result is Rejection.RETENTION_IN_THE_PAST:
        return Rejection.RETENTION_BEFORE_TRUSTED_TIME if time.offset_ms < 0 else result
    position = commands.Position(index=view.applied_index + 1, ordinal=0)
    by_clock = decide(assuming(view, None), command, position).result
    if isinstance(result, DeletedMany) and isinstance(by_clock, DeletedMany):
        return DeletedMany(
            outcomes=tuple(map(_cause, result.outcomes, by_clock.outcomes, strict=True))
        )
    return _cause(result, by_clock)


def _cause[Outcome](outcome: Outcome, by_clock: object) -> Outcome | Rejection:
    is_caused = outcome is Rejection.OBJECT_LOCKED and not isinstance(by_clock, Rejection)
    return Rejection.LOCKED_BY_TRUSTED_TIME if is_caused else outcome
