"""``GET /bucket?sos-leading-slash&x-status``: the grants that break if slashes are dropped."""

import json
from collections.abc import Iterable, Iterator
from copy import replace
from itertools import islice
from typing import Final

from sos.base.names.admin_actions import Admin
from sos.catalog.rules.security.stored_policies import identity_policies, mentioning
from sos.catalog.schema.security.identity_tables import ACCESS_KEYS
from sos.catalog.store.reading.views import View
from sos.s3.access.administration import admin_denials
from sos.s3.access.buckets import public_read
from sos.s3.access.buckets.rules_cache import read_rules
from sos.s3.access.permissions import BucketRules
from sos.s3.access.policy.model import PolicyKind
from sos.s3.access.policy.parser import parse_policy
from sos.s3.access.policy.patterns import Pattern
from sos.s3.access.reports.effects import allowed_targets
from sos.s3.access.reports.prediction import Target
from sos.s3.errors import NoSuchBucket
from sos.s3.exchange import Exchange, Response
from sos.s3.routing.declaration import KeyScope

_GRANTS_MAX: Final = 100


async def slash_status(exchange: Exchange, name: str) -> Response:
    """List the grants on keys with a leading slash, whether or not the setting is on.

    Only an administrator also gets the grants in the policies of identities.
    """

    def query(view: View) -> dict[str, object]:
        if (bucket := view.bucket(name)) is None:
            raise NoSuchBucket(name)
        rules = read_rules(view, bucket)
        caller = exchange.caller
        context = exchange.authorization.context_for(rules)
        has_identities = caller.is_root or not admin_denials(caller, context)[Admin.IDENTITIES]
        found = _void_grants(view, replace(rules, drops_leading_slash=True), has_identities)
        grants = list(islice(found, _GRANTS_MAX + 1))
        return {
            "void_grants": grants[:_GRANTS_MAX],
            "is_truncated": len(grants) > _GRANTS_MAX,
            "has_identities": has_identities,
        }

    status = await exchange.session.read(query)
    return Response(
        headers=[("Content-Type", "application/json")], body=json.dumps(status).encode()
    )


def _void_grants(view: View, rules: BucketRules, has_identities: bool) -> Iterator[str]:
    if rules.policy:
        for statement in rules.policy.statements:
            title = "`sos bucket public`" if statement.sid == public_read.SID else str(statement)
            yield from _described(title, allowed_targets(statement, KeyScope.OBJECT, {}), rules)
    if not has_identities:
        return
    is_shared = rules.policy is not None or rules.has_acls
    for stored in identity_policies(view, "//"):
        if not stored.is_trust and (is_shared or stored.account == rules.owner):
            statements = parse_policy(stored.text, PolicyKind.IDENTITY).statements
            targets = (
                target for row in statements for target in allowed_targets(row, KeyScope.OBJECT, {})
            )
            yield from _described(stored.title, targets, rules)
    for key in mentioning(view, ACCESS_KEYS, "/"):
        is_for_bucket = not key.buckets or rules.name in key.buckets
        if key.enabled and is_for_bucket and (is_shared or key.account == rules.owner):
            targets = (Target(rules.name, prefix=prefix) for prefix in key.prefixes)
            yield from _described(f"the limits of the key {key.access_key}", targets, rules)


def _described(title: str, targets: Iterable[Target], rules: BucketRules) -> Iterator[str]:
    starts = {
        target.key or target.prefix
        for target in targets
        if Pattern(target.bucket).matches(rules.name)
    }
    if void := sorted(start for start in starts if not rules.can_hold(start)):
        yield f"{', '.join(map(repr, void))} in {title}"
