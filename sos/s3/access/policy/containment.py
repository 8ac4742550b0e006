"""Decides whether one set of identity policies allows no more than another. Pure.

The comparison takes one statement at a time, and conditions must be equal. It can therefore miss
that a set is narrower, but it never takes a wider set for a narrower one.
"""

import json
from collections.abc import Iterable
from itertools import product

from sos.s3.access.policy.references import Row, values_of
from sos.s3.access.policy.text import is_same_policy, serialize_policy, statements_of


def rows_of(documents: Iterable[str]) -> list[Row]:
    """Return the statements of stored policies, each with the version and dialect of its policy."""
    return [
        row | {"Sid": "", "Policy": document | {"Statement": [], "Id": ""}}
        for document in map(json.loads, documents)
        for row in statements_of(document)
        if isinstance(row, dict)
    ]


def allows_no_more(rows: list[Row], limit: list[Row]) -> bool:
    """Whether ``limit`` has every Allow of ``rows``, and ``rows`` has every Deny of ``limit``."""
    allows = (row for row in rows if row.get("Effect") == "Allow")
    denies = (row for row in limit if row.get("Effect") != "Allow")
    return all(_is_covered(row, limit) for row in allows) and all(
        _is_covered(row, rows) for row in denies
    )


def _is_covered(row: Row, others: list[Row]) -> bool:
    alike = [other for other in others if is_same_policy(_remainder(row), _remainder(other))]
    return all(
        any(_has(other, "Action", action) and _has(other, "Resource", resource) for other in alike)
        for action, resource in product(_patterns(row, "Action"), _patterns(row, "Resource"))
    )


def _remainder(row: Row) -> bytes:
    """Return the statement without the values of ``Action`` and ``Resource``."""
    return serialize_policy(row | {field: bool(row.get(field)) for field in ("Action", "Resource")})


def _patterns(row: Row, field: str) -> list[str]:
    return list(map(str, values_of(row, field))) or [""]


def _has(row: Row, field: str, pattern: str) -> bool:
    return any(_includes(wider, pattern) for wider in _patterns(row, field))


def _includes(wider: str, pattern: str) -> bool:
    # A "$" before the wildcard is literal, but it may begin a variable in ``pattern``.
    is_prefix = wider.endswith("*") and not wider.endswith("$*")
    return wider == pattern or (is_prefix and pattern.startswith(wider[:-1]))
