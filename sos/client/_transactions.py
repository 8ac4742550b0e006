"""The operations, conditions and results of a transaction, and their JSON form."""

import json
from base64 import b64encode
from collections.abc import Iterable, Mapping
from dataclasses import KW_ONLY, dataclass
from typing import Any, Literal


@dataclass(frozen=True, slots=True)
class Put:
    """Writes up to 16 KiB to ``key``. Text is stored as UTF-8."""

    key: str
    data: bytes | str
    _: KW_ONLY
    content_type: str | None = None
    metadata: Mapping[str, str] | None = None


@dataclass(frozen=True, slots=True)
class Copy:
    """Copies the object at ``source`` to ``key``. Both objects share the stored bytes."""

    key: str
    _: KW_ONLY
    source: str


@dataclass(frozen=True, slots=True)
class Move:
    """Moves the object at ``source`` to ``key``, without copying its bytes."""

    key: str
    _: KW_ONLY
    source: str


@dataclass(frozen=True, slots=True)
class Delete:
    """Deletes ``key``. In a versioned bucket, this adds a delete marker."""

    key: str


@dataclass(frozen=True, slots=True)
class IfMatch:
    """Holds if ``key`` exists and has this ETag."""

    key: str
    etag: str


@dataclass(frozen=True, slots=True)
class IfAbsent:
    """Holds if ``key`` does not exist."""

    key: str


Operation = Put | Copy | Move | Delete
Condition = IfMatch | IfAbsent


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """What one operation wrote. A delete has no ETag, and an unversioned bucket no version ids."""

    op: Literal["put", "copy", "move", "delete"]
    key: str
    etag: str | None
    version_id: str | None
    delete_marker: bool  # Whether a delete added a delete marker.
    source_version_id: str | None  # The delete marker that a move added at its source.


def encode_transaction(
    operations: Iterable[Operation], conditions: Iterable[Condition], token: str
) -> bytes:
    """Return the request body. The server checks the values and the limits. Raises: TypeError."""
    document = {
        "token": token,
        "conditions": [_condition(condition) for condition in conditions],
        "operations": [_operation(operation) for operation in operations],
    }
    return json.dumps(document, ensure_ascii=False, separators=(",", ":")).encode()


def parse_results(document: Mapping[str, Any]) -> list[Result]:
    return [
        Result(
            op=row["op"],
            key=row["key"],
            etag=row.get("etag"),
            version_id=row.get("version_id"),
            delete_marker=row.get("delete_marker", False),
            source_version_id=row.get("source_version_id"),
        )
        for row in document["results"]
    ]


def _operation(operation: Operation) -> dict[str, object]:
    match operation:
        case Put(key, data):
            encoded = b64encode(data.encode() if isinstance(data, str) else data).decode()
            row: dict[str, object] = {"op": "put", "key": key, "data": encoded}
            if operation.content_type is not None:
                row["content_type"] = operation.content_type
            if operation.metadata:
                row["metadata"] = dict(operation.metadata)
            return row
        case Copy(key, source=source):
            return {"op": "copy", "key": key, "from": source}
        case Move(key, source=source):
            return {"op": "move", "key": key, "from": source}
        case Delete(key):
            return {"op": "delete", "key": key}
    raise TypeError(f"an operation is a Put, Copy, Move or Delete, not {type(operation).__name__}")


def _condition(condition: Condition) -> dict[str, str]:
    match condition:
        case IfMatch(key, etag):
            return {"key": key, "if_match": etag}
        case IfAbsent(key):
            return {"key": key, "if_none_match": "*"}
    raise TypeError(f"a condition is an IfMatch or an IfAbsent, not {type(condition).__name__}")
