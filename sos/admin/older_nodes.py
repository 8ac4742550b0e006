"""Derives the fields that older nodes omit from the wording of their replies.

Nodes up to 0.7.0 send no error codes, and nodes up to 0.8.0 no ``denied_first``.
"""

from sos.admin.messages import JsonObject
from sos.admin.operations.codes import IAM_CODES, Code, default_code


def error_fields(status: int, message: str) -> JsonObject:
    """Return the fields that a current node sends with this error."""
    head, _, rest = message.partition(": ")
    if message in ("no such route", "only GET"):
        return {"code": Code.UNKNOWN_OPERATION}
    if message.startswith("InvalidAction: this node has no action"):
        return {"code": Code.UNKNOWN_ACTION}
    if head == "unknown":
        return {"code": Code.UNKNOWN_FIELD, "fields": rest.split(", ")}
    return {"code": head if head in IAM_CODES else default_code(status)}


def denied_first(rights: JsonObject) -> list[str]:
    """Return the ``denied_first`` that a current node sends with these ``rights`` by name."""
    return [name for name, row in rights.items() if "".join(row["lines"]).startswith("nothing")]
