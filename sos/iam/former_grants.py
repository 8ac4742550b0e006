"""Records the policies that running sign-ins keep after a change to an issuer's groups. Pure.

A token carries the policies that its person got at the sign-in, and SOS stores no sessions. Only
these records let a report on access name the people whose group has since lost its mapping. They
grant nothing. They belong to the newest seal, so they end when all sessions are ended.
"""

from collections.abc import Iterator
from copy import replace
from typing import Final

from sos.catalog.schema.security.identities import FormerGrant, ProviderRecord
from sos.iam.scope import Scope
from sos.s3.access.principals.stored_principals import managed_policies
from sos.s3.access.reports.sign_on_groups import policies_for

FORMER_GRANTS_MAX: Final = 200
_KEPT_MS: Final = 2 * 86_400_000  # A sign-in lasts 12 hours. The rest allows for clock skew.


def record_former_grants(scope: Scope, new: ProviderRecord) -> None:
    """Stage what running sign-ins keep if ``new`` replaces the issuer's record."""
    old = scope.draft.provider(new.unique_id)
    if old is None:
        return
    added = list(_former_grants(scope, old, new))
    if not added or not (seals := scope.draft.seals()):  # Without a seal, nobody has signed in.
        return
    # Keep only the newest of equal grants, and keep the list ordered oldest first.
    newest: dict[FormerGrant, FormerGrant] = {}
    for grant in (*seals[-1].former_grants, *added):
        if grant.changed_ms + _KEPT_MS >= scope.now_ms:
            newest.pop(grant._replace(changed_ms=0), None)
            newest[grant._replace(changed_ms=0)] = grant
    grants = list(newest.values())
    # Beyond the limit, one grant of unknown policies stands for the oldest ones of each issuer.
    unknown = {
        grant.provider_id: grant._replace(group="", policy_ids=())
        for grant in grants[:-FORMER_GRANTS_MAX]
    }
    kept = (*unknown.values(), *grants[-FORMER_GRANTS_MAX:])
    scope.draft.put(replace(seals[-1], former_grants=kept))


def _former_grants(scope: Scope, old: ProviderRecord, new: ProviderRecord) -> Iterator[FormerGrant]:
    if old.matches_policy_names and not new.matches_policy_names:
        yield FormerGrant(old.unique_id, "", (), scope.now_ms)
    if old.grants == new.grants:
        return
    for group in dict(old.grants + new.grants):
        before = policies_for(scope.draft, old, [group]).keys()
        after = policies_for(scope.draft, new, [group]).keys()
        gains_deny = any(
            policy.kms_denies or policy.only_denials().statements
            for policy in managed_policies(scope.draft, after - before)
        )
        if before and (before - after or gains_deny):
            yield FormerGrant(old.unique_id, group, tuple(sorted(before)), scope.now_ms)
