"""The `code` of an error reply. Programs branch on it, and never on the message."""

import enum
from typing import Final


class Code(enum.StrEnum):
    """The values are released. A client must expect others from a newer node."""

    INVALID_REQUEST = "InvalidRequest"
    UNKNOWN_FIELD = "UnknownField"  # `fields` names them
    UNKNOWN_ACTION = "UnknownAction"
    UNKNOWN_OPERATION = "UnknownOperation"
    UNAUTHORIZED = "Unauthorized"
    FORBIDDEN = "Forbidden"
    NOT_FOUND = "NotFound"
    CONFLICT = "Conflict"
    OUTCOME_UNKNOWN = "OutcomeUnknown"
    UNAVAILABLE = "Unavailable"
    # IAM's own codes pass through. These are the ones that commands act on.
    ACCESS_DENIED = "AccessDenied"
    DELETE_CONFLICT = "DeleteConflict"
    NO_SUCH_ENTITY = "NoSuchEntity"


IAM_CODES: Final = (Code.ACCESS_DENIED, Code.DELETE_CONFLICT, Code.NO_SUCH_ENTITY)
COMMON_CODES: Final = (
    Code.INVALID_REQUEST,
    Code.UNKNOWN_FIELD,
    Code.UNKNOWN_OPERATION,
    Code.UNAUTHORIZED,
    Code.FORBIDDEN,
    Code.OUTCOME_UNKNOWN,
    Code.UNAVAILABLE,
)
_BY_STATUS: Final = {
    401: Code.UNAUTHORIZED,
    403: Code.FORBIDDEN,
    404: Code.NOT_FOUND,
    409: Code.CONFLICT,
    500: Code.OUTCOME_UNKNOWN,
    503: Code.UNAVAILABLE,
}


def default_code(status: int) -> Code:
    return _BY_STATUS.get(status, Code.INVALID_REQUEST)
