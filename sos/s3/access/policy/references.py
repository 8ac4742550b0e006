"""Finds and replaces the accounts, users and roles that a valid statement refers to. Pure."""

import re
from collections.abc import Callable, Iterable, Iterator
from copy import deepcopy
from typing import Any, Final, NamedTuple

from sos.catalog.schema.model import CANONICAL_ID, AccountId, account_number

USER_ID: Final = "aws:userid"
USER_NAME: Final = "aws:username"
_KEYS: Final = ("aws:principalaccount", "aws:principalarn", USER_ID, USER_NAME)
_NUMBER: Final = re.compile(r"\b\d{12}\b", re.ASCII)
UNIQUE_ID: Final = re.compile(r"A(?:IDA|ROA)[A-Z0-9]{17}")
IDENTITY_ARN: Final = re.compile(r"arn:aws:iam::(\d{12}):(user|role)/(?:[^*?\s]*/)?([^*?\s{/]+)")

Row = dict[str, Any]  # A statement as JSON.


class Reference(NamedTuple):
    """One value of Principal, of NotPrincipal, or of a condition on the caller."""

    text: str
    key: str  # The condition key in lower case, or "" for a principal.
    is_grant: bool  # Whether a caller gains by matching: in an Allow, or exempt from a Deny.
    is_in_deny: bool


def values_of(row: Row, field: str) -> list[Any]:
    """Return the values of a field, which may be absent, a single value or a list."""
    given = row.get(field, [])
    return given if isinstance(given, list) else [given]


def references(rows: Iterable[Row]) -> list[Reference]:
    return [reference for row in rows for _, _, found in _lists(row) for reference in found]


def rewritten(row: Row, change: Callable[[Reference], Iterable[str]]) -> Row:
    """Return a copy of ``row`` in which ``change`` gives the values for each reference."""
    row = deepcopy(row)
    for parent, field, found in _lists(row):
        texts = [text for reference in found for text in change(reference)]
        if texts != [reference.text for reference in found]:
            texts = list(dict.fromkeys(texts))
            parent[field] = texts if isinstance(parent[field], list) or texts[1:] else texts[0]
    return row


def _lists(row: Row) -> Iterator[tuple[Row, str, list[Reference]]]:
    """Yield each JSON object and field that has references, and those references."""
    is_deny = row["Effect"] == "Deny"
    for name, parent in (*row.items(), *row.get("Condition", {}).items()):
        if name in ("Condition", "Null") or not isinstance(parent, dict):
            continue
        is_grant = ("Not" in name) is is_deny
        for field in parent:
            key = "" if name.endswith("Principal") else field.lower()
            if not key or key in _KEYS:
                texts = map(str, values_of(parent, field))
                yield parent, field, [Reference(text, key, is_grant, is_deny) for text in texts]


def number_in(text: str) -> str:
    """Return the account number of an ARN, a pattern, a number or a canonical id, or ""."""
    if CANONICAL_ID.fullmatch(text):
        return account_number(AccountId(text))
    found = _NUMBER.search(text.partition("/")[0])
    return found[0] if found else ""


def in_account(text: str, canonical_id: str) -> str:
    """Return ``text``, which has an account number, for another account."""
    if CANONICAL_ID.fullmatch(text):
        return canonical_id
    return _NUMBER.sub(number_in(canonical_id), text, count=1)
