"""The errors of ``sos.client``. Each is a botocore ``ClientError`` with the usual ``response``."""

from typing import Any

from botocore.exceptions import ClientError

from sos.client._tasks import Task


class _Error(ClientError):  # type: ignore[misc]  # botocore has no types
    def __reduce__(self) -> tuple[object, ...]:
        """Keep the class when a process pool returns the error. botocore would drop it."""
        return type(self), (self.response, self.operation_name)


class ConditionFailed(_Error):
    """Conditions of a transaction did not hold, so the transaction changed nothing."""

    @property
    def indexes(self) -> tuple[int, ...]:
        """The positions of the failed conditions in the list that the caller passed."""
        return tuple(map(int, self.response["Error"]["FailedConditions"].split(",")))


class OperationRefused(_Error):
    """SOS refused one operation of a transaction, so the transaction changed nothing."""

    @property
    def index(self) -> int:
        """The position of the operation in the list that the caller passed."""
        return int(self.response["Error"]["Operation"])


class CursorExpired(_Error):
    """Events after the cursor are lost. List the bucket again, and follow from a new cursor."""


class ChangeFeedNotEnabled(_Error):
    """The bucket records no events. ``sos bucket changes enable`` turns the feed on."""


class TaskRefused(_Error):
    """SOS refused a rollback or a fork after checking its objects, so it changed nothing."""


class RollbackIncomplete(_Error):
    """A rollback has finished, but the data of some objects in the snapshot is lost."""

    @property
    def task(self) -> Task:
        """The finished rollback, with its ``lost_objects`` and its ``undo_snapshot``."""
        task: Task = self.response["Task"]
        return task


class UnexpectedResponse(_Error):
    """The endpoint reported success without the expected document, so it is probably not SOS."""


def error_from(
    response: dict[str, Any], operation_name: str, default: type[Exception]
) -> Exception:
    """Return the exception for an S3 error that botocore has parsed.

    A transaction's errors are recognized by their extra fields, and the others by their codes.
    """
    error = response.get("Error", {})
    kind = default
    if error.get("FailedConditions"):
        kind = ConditionFailed
    elif error.get("Operation"):
        kind = OperationRefused
    elif error.get("Code") == "CursorExpired":
        kind = CursorExpired
    elif error.get("Code") == "ChangeFeedNotEnabled":
        kind = ChangeFeedNotEnabled
    return kind(response, operation_name)
