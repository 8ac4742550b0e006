"""Compares the rules of this cluster's holders with the rules that a mirror's source has sent.

"Here" is this cluster, and "there" is the source. Both sides are evaluated with the bucket policy
that this cluster will have, because the differences between the two bucket policies are reported
separately.
"""

from typing import Final

from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.mirroring.mirrors import SourceState
from sos.catalog.schema.model import NOBODY, BucketSetting
from sos.catalog.schema.security.identity_tables import holder_digest
from sos.s3.access.actions import DELETE, GET, LIST, PUT
from sos.s3.access.buckets.acl import AUTHENTICATED_USERS, acl_allows
from sos.s3.access.buckets.rules_cache import rules_in
from sos.s3.access.permissions import BucketRules
from sos.s3.access.principals.principal import Principal, principal_of
from sos.s3.access.reports.granting import GRANTING_ACTIONS
from sos.s3.access.reports.holders import Holder, KeyHolder
from sos.s3.protection.excess_rights import excess_actions
from sos.s3.protection.identity_rights import (
    COMPARED_ACTIONS,
    LIST_UPLOADS,
    PREFIX_HISTORY,
    RuleReader,
    make_rule,
    uploads_by_prefix,
)
from sos.s3.protection.mirrors import (
    MirrorProtection,
    failover_facts,
    protection_of,
    session_rights_of,
)
from sos.s3.routing.operations import MIRROR_BUCKET, READ_SNAPSHOT
from sos.service.mirror.messages import Layers, Rule, SourceRights
from sos.shared.differences import UNCOMPARED_RIGHTS, AspectDifference, Consequence

NO_SESSIONS: Final = (
    "The mirror's key may not list the source's issuers, or the last round did not store them"
)
READ_PREFIX_HISTORY: Final = "read the history of a prefix"
_VERBS: Final = {LIST: "list", GET: "read", PUT: "write", DELETE: "delete"}
_ACTIONS_SHOWN_MAX: Final = 3
# A key is created at each site separately, so its expiry times may differ slightly.
_EXPIRY_TOLERANCE_MS: Final = 86_400_000


class RuleComparison:
    """Compares rules in one bucket.

    ``result`` is the bucket's protection here. ``rights`` comes from ``state``, a state of the
    source.
    """

    def __init__(
        self,
        sides: MirrorProtection,
        result: BucketProtection,
        state: SourceState,
        rights: SourceRights,
    ) -> None:
        self.rows = sides.rows
        self.bucket = sides.bucket
        self.rights = rights
        self.own_key = f"key {sides.mirror.source.access_key}"  # The label of the mirror's key.
        self._state = state
        self._actions = rights.actions
        self._listing_uploads = sum(
            1 << bit for bit, action in enumerate(self._actions) if action == LIST_UPLOADS
        )
        self.sessions = session_rights_of(state)
        self.originals = {holder.digest: holder for holder in rights.holders}
        # The digests of the holders that the source lists as revoked, or has listed in an earlier
        # round.
        self.former = {*rights.revoked, *failover_facts(state).overlap.holders}
        self.account_flags = ["--account", result.owner_name] if sides.bucket.owner else []
        self._drops_slash_here = BucketSetting.LEADING_SLASH in result.documents
        source = protection_of(state, result.bucket)
        self._drops_slash_there = BucketSetting.LEADING_SLASH in source.documents
        self.reader = RuleReader(
            sides.rows, sides.bucket, self._actions, drops_leading_slash=self._drops_slash_here
        )
        stored = result.documents.get(BucketSetting.POLICY) or None
        self._settings = rules_in(result.documents.get, result.bucket, stored)
        self.policy = self._settings.policy
        self.public = self.of_outsider(principal_of(NOBODY, ""))
        self._of_acl = _authenticated_acl_rules(self._settings, rights.actions)

    def of_outsider(self, principal: Principal) -> Layers:
        """Return the bucket policy's rules for an anonymous caller or one of another account."""
        rules = self.reader.of_bucket(self.policy, principal)
        if self._settings.is_policy_restricted:
            rules = tuple(rule for rule in rules if rule.is_deny)
        return (rules,)

    def here(self, holder: Holder) -> Layers:
        """Return the holder's layers in this cluster, including the bucket's policy and ACL."""
        principal = self.reader.principal(holder)
        of_bucket = self.reader.of_bucket(self.policy, principal)
        return _with_bucket_rules(self.reader.layers(holder, principal), of_bucket + self._of_acl)

    def there(self, holder: Holder, sent: Layers) -> Layers:
        """Return the layers of the holder's namesake, plus the bucket's policy and ACL."""
        of_bucket = self.reader.of_bucket(self.policy, self.reader.principal(holder))
        return _with_bucket_rules(sent, of_bucket + self._of_acl)

    def only_here(self, here: Layers, there: Layers) -> str:
        """Return verbs for what only ``here`` allows, or ""."""
        here, there = uploads_by_prefix(here, there, self._listing_uploads)
        return self._verbs(excess_actions(here, there, has_slash_keys=not self._drops_slash_here))

    def only_there(self, here: Layers, there: Layers) -> str:
        """Return verbs for what only ``there`` allows, or ""."""
        here, there = uploads_by_prefix(here, there, self._listing_uploads)
        return self._verbs(excess_actions(there, here, has_slash_keys=not self._drops_slash_there))

    def abilities(self, here: Layers) -> str:
        """Return verbs for what ``here`` allows beyond the rights of anonymous callers, or ""."""
        return self._verbs(self._beyond_public(here))

    def can_only_mirror(self, here: Layers) -> bool:
        """Whether ``MIRROR_BUCKET`` is all that ``here`` allows beyond anonymous rights."""
        mask = self._beyond_public(here)
        if mask is None:
            return False
        return self._actions_in(mask).intersection(COMPARED_ACTIONS) == {MIRROR_BUCKET}

    def has_expired_here(self, holder: Holder) -> bool:
        """Whether the holder had expired, by this site's clock, when the state was received."""
        return 0 < _expires_ms(holder) <= self._state.seen_ms

    def has_expired_there(self, digest: bytes) -> bool:
        """Whether the source's holder had expired at the time of the state, by its own clock."""
        original = self.originals.get(digest)
        return original is not None and 0 < original.expires_ms <= self._state.time_ms

    def outlasts_original(self, holder: Holder) -> bool:
        """Whether ``holder`` stays valid after its namesake at the source has expired."""
        original = self.originals.get(holder_digest(holder.label))
        if original is None or not original.expires_ms:
            return False
        return not 0 < _expires_ms(holder) <= original.expires_ms + _EXPIRY_TOLERANCE_MS

    def _beyond_public(self, here: Layers) -> int | None:
        return excess_actions(here, self.public, has_slash_keys=not self._drops_slash_here)

    def _actions_in(self, mask: int) -> set[str]:
        return {action for bit, action in enumerate(self._actions) if mask >> bit & 1}

    def _verbs(self, mask: int | None) -> str:
        if mask is None:
            return "perhaps act (it has too many rules to compare)"
        found = self._actions_in(mask)
        verbs = [verb for action, verb in _VERBS.items() if action in found]
        if verbs:
            return ", ".join(verbs)
        if not found.isdisjoint(GRANTING_ACTIONS):
            verbs.append("grant rights")
        # The history of the whole bucket includes that of each prefix.
        if PREFIX_HISTORY in found and READ_SNAPSHOT not in found:
            verbs.append(READ_PREFIX_HISTORY)
        others = found.intersection(COMPARED_ACTIONS) - {*GRANTING_ACTIONS, PREFIX_HISTORY}
        if actions := sorted(others):
            rest = " and more" if actions[_ACTIONS_SHOWN_MAX:] else ""
            verbs.append(f"use {', '.join(actions[:_ACTIONS_SHOWN_MAX])}{rest}")
        return ", ".join(verbs)


def _expires_ms(holder: Holder) -> int:
    return holder.key.expires_ms if isinstance(holder, KeyHolder) else 0


def _authenticated_acl_rules(rules: BucketRules, actions: tuple[str, ...]) -> tuple[Rule, ...]:
    """Return what the bucket's ACL allows to every signed request. Revoking a key removes this."""
    if not rules.has_acls or rules.block.ignore_acls:
        return ()
    signed = frozenset({AUTHENTICATED_USERS})
    mask = sum(
        1 << bit
        for bit, action in enumerate(actions)
        if acl_allows(rules.acl, action, signed, of_object=False)
    )
    return (make_rule(mask, ["*"]),) if mask else ()


def _with_bucket_rules(layers: Layers, of_bucket: tuple[Rule, ...]) -> Layers:
    return (layers[0] + of_bucket, *layers[1:]) if layers else ()


def more_open(message: str) -> AspectDifference:
    return "identities", Consequence.MORE_OPEN, message


def stricter(message: str) -> AspectDifference:
    return "identities", Consequence.STRICTER, message


def uncompared_kms(labels: str) -> AspectDifference:
    return uncompared(
        f"The Denies on aws:kms objects differ between the sites for: {labels}. Give them the same "
        "Denies of kms:Decrypt and kms:GenerateDataKey. A source before 0.10.0 reports none."
    )


def uncompared(message: str) -> AspectDifference:
    return UNCOMPARED_RIGHTS, Consequence.OTHER, message
