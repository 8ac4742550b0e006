"""What the audit log records about an S3 request that can change something. Pure.

An operation's declaration lists the arguments that are logged. Its handler adds those that only
the body has. Neither may name a secret, user metadata or the bytes of an object.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from sos.base.limits import KEY_BYTES_MAX
from sos.catalog.schema.model import ObjectLock
from sos.s3.errors import InternalError
from sos.s3.protocol.copy_source import CopySource
from sos.s3.routing.declaration import Declaration
from sos.s3.routing.operations import TIGRIS_VERSION, Operation
from sos.s3.routing.registry import COPIES, declaration_of

Fields = dict[str, object]

DONE: Final = "done"
_UNKNOWN: Final = "unknown"
# The fields of operations whose own names would be unclear in the log.
_LOGGED_NAMES: Final = {
    "bucket": "source_bucket",
    "bypasses": "bypass_governance",
    "name": "snapshot",
    "number": "part_number",
    "source": "source_key",
    "upload": "upload_id",
}


class ChangeAudit:
    """Collects the audit fields of one request. A GET or HEAD has none."""

    __slots__ = ("_arguments", "_declaration", "_keys", "_outcomes", "_result")

    def __init__(self, declaration: Declaration[Any], headers: Mapping[str, str]) -> None:
        is_copy = "x-amz-copy-source" in headers
        self._declaration = COPIES.get(declaration, declaration) if is_copy else declaration
        self._arguments: Fields = {}
        self._result: Fields = {}
        self._keys: list[Fields] = []
        self._outcomes: list[Fields] = []  # of the first keys, as far as they are decided

    def note_operation(self, operation: Operation) -> None:
        """Record the declared arguments. Call this before the operation is authorized."""
        self._declaration = declaration_of(operation)
        self._arguments = _logged(
            {name: getattr(operation, name) for name in self._declaration.audit}
        )

    def note_arguments(self, **arguments: object) -> None:
        self._arguments |= _logged(arguments)

    def note_result(self, **result: object) -> None:
        self._result |= _logged(result)

    def note_response(self, headers: Iterable[tuple[str, str]]) -> None:
        for name, text in headers:
            if name == "x-amz-version-id":
                self._result["version_id"] = text
            elif name == "x-amz-delete-marker":
                self._result["delete_marker"] = True
            elif name == TIGRIS_VERSION:
                self._result["snapshot"] = text

    def note_key(self, action: str, key: str, **arguments: object) -> None:
        """Record one of several keys. ``action`` is the single operation with the same effect."""
        self._keys.append(
            {"action": action, "key": key[:KEY_BYTES_MAX], "arguments": _logged(arguments)}
        )

    def settle_key(self, outcome: str, **result: object) -> None:
        """Record ``DONE`` or an error code for the first key without an outcome."""
        assert len(self._outcomes) < len(self._keys)
        self._outcomes.append({"outcome": outcome, "result": _logged(result)})

    def settle_remaining_keys(self, outcome: str) -> None:
        while len(self._outcomes) < len(self._keys):
            self.settle_key(outcome)

    def request_fields(self) -> Fields:
        fields: Fields = {
            "action": self._declaration.api_name,
            "arguments": self._arguments,
            "result": self._result,
        }
        if self._keys:
            done_count = sum(settled["outcome"] == DONE for settled in self._outcomes)
            fields["key_count"] = len(self._keys)
            fields["failed_key_count"] = len(self._keys) - done_count
        return fields

    def key_fields(self, error_code: str) -> list[Fields]:
        """Return the fields of each key. An undecided key gets the error of the request."""
        if not self._keys:
            return []
        may_have_changed = error_code in ("", InternalError.code)
        self.settle_remaining_keys(_UNKNOWN if may_have_changed else error_code)
        return [key | outcome for key, outcome in zip(self._keys, self._outcomes, strict=True)]


def _logged(values: Mapping[str, object]) -> Fields:
    """Return the values that are set, as JSON scalars of bounded length."""
    fields: Fields = {}
    for field, value in values.items():
        if value is None or value is False or value == "":
            continue
        name = _LOGGED_NAMES.get(field, field)
        match value:
            case str():
                fields[name] = value[:KEY_BYTES_MAX]
            case int():  # A task's id is text, as in the API, because a double would round it.
                fields[name] = str(value) if field == "task_id" else value
            case bytes():
                fields[name] = value.hex()
            case CopySource(bucket, key, version_id):
                fields |= _logged(
                    {"source_bucket": bucket, "source_key": key, "source_version_id": version_id}
                )
            case ObjectLock(mode, until_ms, legal_hold):
                if mode is not None:
                    fields |= {"lock_mode": mode.name, "retain_until_ms": until_ms}
                if legal_hold is not None:
                    fields["legal_hold"] = legal_hold
            case _:
                raise TypeError(f"the audit log has no form for {field}")
    return fields
