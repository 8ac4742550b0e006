"""The transactions, change feed and snapshots of SOS, through a boto3 client.

The public API is the names in ``__all__``; see docs/guides/transactions.md. Modules whose names
start with an underscore may change. This package imports nothing of the server.
"""

from sos.client._changes import Changes, Event, Version
from sos.client._client import Client
from sos.client._errors import (
    ChangeFeedNotEnabled,
    ConditionFailed,
    CursorExpired,
    OperationRefused,
    RollbackIncomplete,
    TaskRefused,
    UnexpectedResponse,
)
from sos.client._snapshots import Difference, HistoryStatus, Snapshot, Snapshots
from sos.client._tasks import LostObject, ProtectionDifference, Task
from sos.client._transactions import (
    Condition,
    Copy,
    Delete,
    IfAbsent,
    IfMatch,
    Move,
    Operation,
    Put,
    Result,
)

__all__ = [
    "ChangeFeedNotEnabled",
    "Changes",
    "Client",
    "Condition",
    "ConditionFailed",
    "Copy",
    "CursorExpired",
    "Delete",
    "Difference",
    "Event",
    "HistoryStatus",
    "IfAbsent",
    "IfMatch",
    "LostObject",
    "Move",
    "Operation",
    "OperationRefused",
    "ProtectionDifference",
    "Put",
    "Result",
    "RollbackIncomplete",
    "Snapshot",
    "Snapshots",
    "Task",
    "TaskRefused",
    "UnexpectedResponse",
    "Version",
]
