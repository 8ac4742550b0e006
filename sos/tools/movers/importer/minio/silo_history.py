"""The history of deletions that Silo, a fork of MinIO, adds to MinIO's identity files.

Silo replaces the file of a deleted entry with a deletion record. An entry that is then created
again has a boundary, and what was granted to its name before that time stays revoked.
See https://silo.pgsty.com/blog/design/iam-revocations/.
"""

from datetime import UTC, datetime
from enum import Enum, auto
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct

Time = Annotated[datetime, Meta(tz=True)]

NEVER: Final = datetime.min.replace(tzinfo=UTC)  # Go writes this for a time that is not set.
PARENT_CLAIM: Final = "siloParentRevocation"  # The parent's boundary when a token was issued.


class History(Struct, frozen=True, rename="camel"):
    """The fields that Silo may add to any file. A file of MinIO has the defaults."""

    deleted: bool = False
    revoked_before: Time = NEVER  # The boundary.
    expires_at: Time = NEVER


class Standing(Enum):
    """Whether a grant has outlasted the deletions of those that it concerns."""

    VALID = auto()
    REVOKED = auto()
    UNKNOWN = auto()


def take_history(document: dict[str, Any]) -> History:
    """Remove Silo's fields from a file's content, and return them. Raises: ValueError.

    Go ignores the case of a field's name, and MinIO's files use both ``version`` and ``Version``.
    """
    fields = {}
    for name in History.__struct_encode_fields__:
        for spelling in [key for key in document if key.lower() == name.lower()]:
            if name in fields:
                raise ValueError(f"`{name}` occurs twice")
            fields[name] = document.pop(spelling)
    return msgspec.convert(fields, History)


def grant_standing(granted_at: datetime, boundary: datetime) -> Standing:
    """Compare a grant with a boundary. Times that differ only in nanoseconds are equal here."""
    if boundary == NEVER or granted_at > boundary:
        return Standing.VALID
    return Standing.REVOKED if granted_at < boundary else Standing.UNKNOWN


def token_standing(claims: dict[str, Any], boundary: datetime) -> Standing:
    """Compare a service account's token with the boundary of its parent."""
    try:
        known = msgspec.convert(claims.get(PARENT_CLAIM) or NEVER, Time)
    except ValueError:
        return Standing.VALID if boundary == NEVER else Standing.UNKNOWN
    if known == boundary:
        return Standing.VALID
    return Standing.REVOKED if known < boundary else Standing.UNKNOWN
