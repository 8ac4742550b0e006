"""Finds the prefixes that conditions on ``s3:prefix`` tell apart, for a summary of rights. Pure."""

from collections.abc import Iterable, Mapping
from typing import Final

from sos.s3.access.policy.model import Policy
from sos.s3.access.policy.patterns import WILDCARD

# With these operators, a listing without a prefix gets the same result as a listing whose prefix
# matches no value.
_OPERATORS: Final = frozenset({"StringLike", "StringNotLike", "StringEquals", "StringNotEquals"})


def listed_prefixes(
    policies: Iterable[Policy], bucket: str, context: Mapping[str, str], action: str
) -> set[str] | None:
    """Return the prefixes that conditions on ``action`` name, each without its final ``*``.

    Returns None if a condition also tells other prefixes apart, for example by a pattern.
    ``context`` has the values of variables.
    """
    conditions = (
        condition
        for policy in policies
        for statement in policy.covering(action)
        if statement.may_concern(bucket)
        for condition in statement.conditions
        if condition.key == "s3:prefix"
    )
    prefixes: set[str] = set()
    for condition in conditions:
        filled = (template.pattern(context) for template in condition.templates)
        texts = [value for value in condition.values if "${" not in value]
        texts += [pattern.text for pattern in filled if pattern is not None]
        if condition.operator not in _OPERATORS or len(texts) < len(condition.values):
            return None
        if condition.operator.endswith("Like"):
            texts = [text.removesuffix("*") for text in texts]
        prefixes.update(texts)
    return None if "" in prefixes or any(map(WILDCARD.search, prefixes)) else prefixes
