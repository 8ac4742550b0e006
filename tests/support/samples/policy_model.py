"""A reference evaluator of bucket policies, which shares no code with SOS's evaluator."""

import ipaddress
from typing import Any

ALICE, BOB = "0a" * 32, "0b" * 32
NUMBERS = {ALICE: "111111111111", BOB: "222222222222"}


def fits(pattern: str, text: str) -> bool:
    """Match ``*`` and ``?`` by exhaustive search."""
    if not pattern:
        return not text
    if pattern[0] == "*":
        return any(fits(pattern[1:], text[skip:]) for skip in range(len(text) + 1))
    return bool(text) and pattern[0] in ("?", text[0]) and fits(pattern[1:], text[1:])


def listed(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def is_named(principal: Any, caller: str | None) -> bool:
    if principal == "*":
        return True
    for kind, values in principal.items():
        for value in listed(values):
            if value == "*":
                return True
            if caller is None:
                continue
            number = NUMBERS[caller]
            same = {
                "AWS": (number, f"arn:aws:iam::{number}", f"arn:aws:iam::{number}:root"),
                "CanonicalUser": (caller,),
            }
            if value in same[kind]:
                return True
    return False


def one_holds(operator: str, value: str | None, wanted: str) -> bool:
    """Evaluate a non-negated operator against one value."""
    if operator == "Null":
        return (value is None) is (wanted == "true")
    if value is None:
        return False
    if operator == "IpAddress":
        return ipaddress.ip_address(value) in ipaddress.ip_network(wanted)
    if operator == "NumericLessThan":
        return value.isdigit() and int(value) < int(wanted)
    if operator == "StringLike":
        return fits(wanted, value)
    return value == wanted


def condition_holds(operator: str, key: str, wanted: Any, context: dict[str, str]) -> bool:
    value = context.get(key.lower())
    if operator.endswith("IfExists"):
        if value is None:
            return True
        operator = operator.removesuffix("IfExists")
    if operator.startswith("StringNot") or operator == "NotIpAddress":
        positive = operator.replace("Not", "", 1)
        return not any(one_holds(positive, value, each) for each in listed(wanted))
    return any(one_holds(operator, value, each) for each in listed(wanted))


def naive(
    document: dict[str, Any], caller: str | None, action: str, path: str, context: dict[str, str]
) -> str | None:
    """Evaluate the policy's JSON directly, and return "Allow", "Deny" or None."""
    found = set()
    for statement in listed(document["Statement"]):
        who = is_named(statement.get("Principal") or statement["NotPrincipal"], caller)
        actions = listed(statement.get("Action") or statement["NotAction"])
        what = any(fits(each.lower(), action.lower()) for each in actions)
        resources = listed(statement.get("Resource") or statement["NotResource"])
        where = any(fits(each, f"arn:aws:s3:::{path}") for each in resources)
        when = all(
            condition_holds(operator, key, wanted, context)
            for operator, keys in statement.get("Condition", {}).items()
            for key, wanted in keys.items()
        )
        parts = [
            who is ("Principal" in statement),
            what is ("Action" in statement),
            where is ("Resource" in statement),
            when,
        ]
        if all(parts):
            found.add(statement["Effect"])
    return "Deny" if "Deny" in found else "Allow" if found else None
