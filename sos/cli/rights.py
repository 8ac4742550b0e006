"""Fetches and formats what identities and keys may do, for the listings."""

from collections.abc import Callable
from copy import replace
from typing import Any

from msgspec import Struct

from sos.admin.client import Answer, decode
from sos.admin.console_messages import RIGHTS_NAMES_MAX, Rights
from sos.admin.messages import JsonObject
from sos.admin.operations.declaration import Operation
from sos.admin.operations.identities import SHOW_RIGHTS, Subjects
from sos.base.errors import SosError
from sos.cli.options import warn

_Post = Callable[[Operation[Subjects, Any], Subjects], Answer[Any]]


class ListedRights(Struct, frozen=True):
    """The replies of `POST /iam/rights` for any number of names."""

    by_name: JsonObject
    note: str  # The sentence that names the public buckets, if there are any.
    denied_first: set[str]  # The names whose first line grants nothing.


def fetch_rights(post: _Post, subjects: Subjects) -> JsonObject:
    """Return the rights by name."""
    return list_rights(post, subjects).by_name


def list_rights(post: _Post, subjects: Subjects) -> ListedRights:
    """Fetch the rights in batches. A failure only warns, and leaves out the remaining names."""
    found: JsonObject = {}
    note = ""
    denied_first: set[str] = set()
    for start in range(0, len(subjects.names), RIGHTS_NAMES_MAX):
        batch = replace(subjects, names=subjects.names[start : start + RIGHTS_NAMES_MAX])
        try:
            reply = post(SHOW_RIGHTS, batch).document
        except SosError as error:  # The listing is still needed, for example to delete a key.
            warn(f"some rights are not shown: {error}")
            break
        found |= reply["rights"]
        note = reply.get("note", "")
        denied_first.update(reply.get("denied_first", ()))
    return ListedRights(found, note, denied_first)


def rights_text(document: JsonObject | None) -> str:
    if document is None:
        return "unknown"
    rights = decode(document, Rights)
    return "; ".join(rights.lines) + (
        " [can destroy history]" if rights.can_destroy_history else ""
    )
