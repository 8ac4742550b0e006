"""Finds the routing rules that can never match, with the function that serves visitors."""

from collections.abc import Iterator
from typing import Final, get_args

from sos.base.names.prefix_advice import prefix_advice
from sos.catalog.schema.buckets.website import RoutingRule, Website
from sos.s3.access.permissions import BucketRules
from sos.s3.website.redirects import LookupFailure, find_rule

_STATUSES: Final = sorted(failure.status for failure in get_args(LookupFailure))


def unmatched_rules(site: Website, bucket: BucketRules) -> Iterator[str]:
    """Yield a message for each rule that can never match, or whose prefix is probably mistyped."""
    for position, rule in enumerate(site.rules, start=1):
        obstacle = _obstacle(site, bucket, rule)
        advice = prefix_advice(rule.prefix or "", bucket.name)
        if obstacle or advice:
            verdict = "can never match" if obstacle else "probably never matches"
            yield f"rule {position} {verdict}: {'; '.join(filter(None, (obstacle, advice)))}"


def _obstacle(site: Website, bucket: BucketRules, rule: RoutingRule) -> str:
    prefix = rule.prefix or ""
    if not bucket.can_hold(prefix):
        return "the bucket drops leading slashes"
    if rule.error_status and rule.error_status not in _STATUSES:
        statuses = " and ".join(map(str, _STATUSES))
        return f"only the errors {statuses} lead to a rule, and never {rule.error_status}"
    # A rule that takes the shortest key with this prefix also takes all longer ones.
    winner = find_rule(site, prefix) or find_rule(site, prefix, rule.error_status)
    if winner is rule:
        return ""
    position = next(at for at, other in enumerate(site.rules, start=1) if other is winner)
    if rule.error_status and not site.rules[position - 1].error_status:
        return f"rule {position} redirects all its keys before they are looked up"
    return f"rule {position} matches all its keys first, so put the narrower rule before it"
