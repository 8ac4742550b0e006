"""Finds the actions that one set of rules allows and another does not.

The comparison evaluates both sets on sample requests. Each key pattern yields one sample key, in
which NUL characters replace the wildcards, so that only equal or wider patterns match the sample.
Conditions are opaque digests that are assumed to be independent, so a reworded condition counts as
a difference.
"""

from functools import lru_cache
from itertools import product
from math import prod
from typing import Final

from sos.s3.access.policy.patterns import Pattern
from sos.service.mirror.messages import Layers, Rule

_STEPS_MAX: Final = 50_000  # Bounds one comparison, because it runs on Raft's event loop.
_pattern = lru_cache(maxsize=1024)(Pattern)


@lru_cache(maxsize=1024)
def excess_actions(wider: Layers, narrower: Layers, *, has_slash_keys: bool = True) -> int | None:
    """Return the bit mask of the actions that ``wider`` allows and ``narrower`` does not.

    Return None if the comparison would take too many steps. ``has_slash_keys`` says whether a key
    can begin with a slash in the bucket to which ``wider`` applies.
    """
    if wider == narrower or not all(wider):
        return 0
    rules = {rule for layer in (*wider, *narrower) for rule in layer}
    patterns = {"*"}.union(*(rule.keys for rule in rules))
    # A request shows an excess if one Allow in each layer of ``wider`` applies, and perhaps one
    # Deny of ``narrower``. It therefore suffices to try each combination of those rules'
    # conditions.
    choices = [{rule.conditions for rule in layer if not rule.is_deny} for layer in wider]
    choices.append({(), *(rule.conditions for layer in narrower for rule in layer if rule.is_deny)})
    endings = {pattern for pattern in patterns if pattern.startswith("*")}
    steps_per_key = sum(len(rule.keys) for rule in rules) + len(rules) * prod(map(len, choices))
    if len(patterns) * len(endings) * steps_per_key > _STEPS_MAX:
        return None
    # Also sample the keys that match two patterns at once, such as "logs/*" and "*.gz".
    samples = patterns | {
        start + ending for start, ending in product(patterns, endings - {"*"}) if start[-1:] == "*"
    }
    cases = {frozenset[bytes]().union(*chosen) for chosen in product(*choices)}
    excess = 0
    for sample in samples:
        if sample.startswith("/") and not has_slash_keys:
            continue
        key = sample.replace("*", "\0" * 16).replace("?", "\0")
        matching = [rule for rule in rules if _matches(rule, key)]
        for conditions in cases:
            applying = {rule for rule in matching if conditions.issuperset(rule.conditions)}
            excess |= _allowed(wider, applying) & ~_allowed(narrower, applying)
    return excess


def _matches(rule: Rule, key: str) -> bool:
    return any(_pattern(text).matches(key) for text in rule.keys) is not rule.is_inverted


def _allowed(layers: Layers, applying: set[Rule]) -> int:
    """Return the mask of the actions that every layer allows and that no layer denies."""
    allowed = -1 if layers else 0
    for layer in layers:
        granted = 0
        for rule in applying.intersection(layer):
            actions = int.from_bytes(rule.actions, "little")
            if rule.is_deny:
                allowed &= ~actions
            else:
                granted |= actions
        allowed &= granted
    return allowed
