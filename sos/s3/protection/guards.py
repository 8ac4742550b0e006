"""Makes the statements that depend on the caller's name, id or tags wait for a confirmation. Pure.

Such a statement may select other people in another cluster, but may have no reference that a
translation could disable. A *guard* is a condition that supplies that reference. It changes nothing
while it is active, and a translation disables it like any grant to a name:

- An Allow gets a guard. While the guard is disabled, the Allow does not apply to users and roles.
- A Deny gets a *fallback*: a guarded copy without the parts that depend on the caller. While its
  guard is disabled, the fallback applies to every user and role.
"""

import json
import re
from typing import Final

from sos.s3.access.policy.references import Row, values_of
from sos.s3.protection.named_policy import NAME_VARIABLE, with_name_condition

ANY_IDENTITY: Final = "*/*"  # It matches the ARN of every user, role and person who has signed in.
_KEY: Final = "aws:principalarn"
_ANY_ACCOUNT: Final = "*:root"
_GUARD: Final = {_KEY: [ANY_IDENTITY, _ANY_ACCOUNT]}
# With these operators, an active guard always holds or never holds, also for an anonymous caller.
_ALWAYS: Final = "ForAllValues:ArnLikeIfExists"
_NEVER: Final = "ForAnyValue:ArnNotLike"
_TAG: Final = re.compile(r"aws:principaltag/", re.IGNORECASE)
_ID_VARIABLE: Final = re.compile(
    r"\$\{\s*aws:(userid|principalarn|principalaccount)", re.IGNORECASE
)
_NEGATION: Final = re.compile(r"Not(Resource|Equals|Like)")
_VARIABLE: Final = re.compile(r"\$\{\s*aws:(user|principal)[^}]*\}", re.IGNORECASE)


def with_guards(rows: list[Row]) -> list[Row]:
    """Return a policy's statements with the guards and fallbacks that they lack."""
    added = [_fallback(row) for row in rows if _lacks_fallback(row, rows)]
    return [*map(with_guard, rows), *added]


def without_guards(rows: list[Row]) -> list[Row]:
    """Undo ``with_guards`` for tags and Denies, unless a translation has disabled the guard."""
    kept = (row for row in rows if row.get("Condition", {}).get(_NEVER) != _GUARD)
    return [
        _without(row, _ALWAYS) if row.get("Condition", {}).get(_ALWAYS) == _GUARD else row
        for row in kept
    ]


def with_guard(row: Row) -> Row:
    """Return an Allow with the guards that it needs, or a Deny as it is."""
    row = with_name_condition(row)
    if row["Effect"] == "Deny" or not _TAG.search(json.dumps(row)):
        return row
    conditions = row.get("Condition", {})
    return row | {"Condition": conditions | {_ALWAYS: _GUARD | conditions.get(_ALWAYS, {})}}


def is_unguarded(row: Row, rows: list[Row]) -> bool:
    """Whether a statement of the policy ``rows`` lacks a guard or a fallback that it needs."""
    return with_guard(row) != row or _lacks_fallback(row, rows)


def is_fallback(row: Row) -> bool:
    guard = row.get("Condition", {}).get(_NEVER, {})
    return row["Effect"] == "Deny" and values_of(guard, _KEY)[1:] == [_ANY_ACCOUNT]


def fallbacks_of(row: Row, rows: list[Row]) -> list[Row]:
    """Return the fallbacks that the policy ``rows`` has for one of its statements."""
    if not _needs_fallback(row):
        return []
    wanted = _without(_fallback(row), _NEVER)
    return [other for other in rows if is_fallback(other) and _without(other, _NEVER) == wanted]


def _lacks_fallback(row: Row, rows: list[Row]) -> bool:
    return _needs_fallback(row) and not fallbacks_of(row, rows)


def _needs_fallback(row: Row) -> bool:
    if row["Effect"] == "Allow":
        return False
    text = json.dumps(row)
    exempts_by_name = NAME_VARIABLE.search(text) and _NEGATION.search(text)
    return bool(exempts_by_name or _ID_VARIABLE.search(text) or _TAG.search(text))


def _fallback(row: Row) -> Row:
    """Return a guarded Deny that covers every request that ``row`` covers for any caller."""
    conditions = {
        operator: kept
        for operator, keys in row.get("Condition", {}).items()
        if (kept := {key: value for key, value in keys.items() if not _is_of_caller(key, value)})
    }
    rest = {field: value for field, value in row.items() if field not in ("Sid", "NotResource")}
    rest["Condition"] = conditions | {_NEVER: _GUARD}
    if "Resource" in row:
        return rest | {"Resource": [_VARIABLE.sub("*", arn) for arn in values_of(row, "Resource")]}
    excepted = values_of(row, "NotResource")
    if fixed := [arn for arn in excepted if not _VARIABLE.search(arn)]:
        return rest | {"NotResource": fixed}
    bucket = excepted[0].partition("/")[0]
    return rest | {"Resource": [bucket, f"{bucket}/*"]}


def _is_of_caller(key: str, value: object) -> bool:
    return bool(_TAG.match(key) or _VARIABLE.search(str(value)))


def _without(row: Row, operator: str) -> Row:
    conditions = {name: keys for name, keys in row["Condition"].items() if name != operator}
    rest = {field: value for field, value in row.items() if field != "Condition"}
    return row | {"Condition": conditions} if conditions else rest
